//! Tracks whether the node knows a leader, for the calls and streams whose clients require one.

use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::status::Status;

/// Streams that require a leader end when the node has had none for this long, as in etcd.
const ELECTION_MAX: Duration = Duration::from_secs(3);

/// For this long after the leader is lost, a new call that requires a leader waits for the election
/// instead of failing.
///
/// When the leader crashes, its clients reconnect to other members. Those members notice the crash
/// at once, and would answer "no leader", which ends the clients' watches. etcd does not need this
/// wait, because its members take longer to notice the crash.
const FAILOVER_GRACE: Duration = Duration::from_millis(500);

/// If the daemon's last status is older than this, a new call that requires a leader waits for a
/// fresh status, for up to [`POLL_TIME_MAX`].
const STATUS_AGE_MAX: Duration = Duration::from_millis(50);
const POLL_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderPresence {
    Known,
    Electing {
        since: Instant,
    },
    /// The node has had no leader for longer than an election takes.
    Lost,
}

#[derive(Debug)]
pub(crate) struct LeaderMonitor {
    presence: watch::Sender<LeaderPresence>,
    polled_at: watch::Sender<Instant>,
    /// Notified when a call needs a fresh status, so that the daemon is polled at once.
    pub(crate) poll_wanted: Notify,
}

impl LeaderMonitor {
    /// Makes a monitor for a node that currently has a leader.
    pub(super) fn new() -> Self {
        Self {
            presence: watch::Sender::new(LeaderPresence::Known),
            polled_at: watch::Sender::new(Instant::now()),
            poll_wanted: Notify::new(),
        }
    }

    pub(crate) fn presence(&self) -> LeaderPresence {
        *self.presence.borrow()
    }

    pub(crate) fn on_status(&self, has_leader: bool) {
        let next = match self.presence() {
            _ if has_leader => LeaderPresence::Known,
            LeaderPresence::Known => LeaderPresence::Electing { since: Instant::now() },
            same @ LeaderPresence::Electing { since } if since.elapsed() < ELECTION_MAX => same,
            LeaderPresence::Electing { .. } | LeaderPresence::Lost => LeaderPresence::Lost,
        };
        self.presence.send_if_modified(|current| std::mem::replace(current, next) != next);
        self.polled_at.send_replace(Instant::now());
    }

    /// Fails with `NO_LEADER` unless the node has a leader. It may first wait briefly, for a fresh
    /// status from the daemon or for an election to finish. Cancelling `stopping` ends that wait,
    /// because no further status arrives then.
    pub(crate) async fn require(&self, stopping: &CancellationToken) -> Result<(), Status> {
        stopping.run_until_cancelled(self.settled()).await;
        (self.presence() == LeaderPresence::Known).then_some(()).ok_or(Status::NO_LEADER)
    }

    /// Waits briefly until the gateway knows whether the node has a leader. If the daemon's last
    /// status is old, this waits for a fresh one. If an election has just begun, it also waits for
    /// the result. Both waits have a timeout.
    async fn settled(&self) {
        let mut polls = self.polled_at.subscribe();
        let mut changes = self.presence.subscribe();
        if polls.borrow().elapsed() > STATUS_AGE_MAX {
            self.poll_wanted.notify_one();
            let _ = timeout(POLL_TIME_MAX, polls.changed()).await;
        }
        if let LeaderPresence::Electing { since } = self.presence() {
            let elected = changes.wait_for(|presence| *presence == LeaderPresence::Known);
            let _ = timeout_at(since + FAILOVER_GRACE, elected).await;
        }
    }

    /// Waits until the node has had no Raft leader for `ELECTION_MAX`. Streams whose clients
    /// require a leader must then end.
    pub(crate) async fn lost(&self) {
        let _ =
            self.presence.subscribe().wait_for(|presence| *presence == LeaderPresence::Lost).await;
    }
}
