//! Whether the node knows a leader, for the calls and streams that require one.

use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::status::Status;

/// Streams that require a leader end after this time without one, as in etcd.
const ELECTION_MAX: Duration = Duration::from_secs(3);

/// For this long after the loss, new calls wait for the next leader. A node notices a crash at
/// once, so the clients of a crashed leader arrive during the election, and a refusal would end
/// their watches. etcd's members still believe in the old leader then.
const FAILOVER_GRACE: Duration = Duration::from_millis(500);

/// A new call does not rely on an older status, unless the next one takes [`POLL_TIME_MAX`].
const STATUS_AGE_MAX: Duration = Duration::from_millis(50);
const POLL_TIME_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderPresence {
    Known,
    Electing {
        since: Instant,
    },
    /// There was none for longer than elections take.
    Lost,
}

#[derive(Debug)]
pub(crate) struct LeaderMonitor {
    presence: watch::Sender<LeaderPresence>,
    polled_at: watch::Sender<Instant>,
    /// Notified when a call waits for the daemon's next status.
    pub(crate) poll_wanted: Notify,
}

impl LeaderMonitor {
    /// For a node that has a leader.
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
        self.presence.send_if_modified(|it| std::mem::replace(it, next) != next);
        self.polled_at.send_replace(Instant::now());
    }

    /// Admits a new call. No further status comes once the port is `stopping`.
    pub(crate) async fn require(&self, stopping: &CancellationToken) -> Result<(), Status> {
        stopping.run_until_cancelled(self.settled()).await;
        (self.presence() == LeaderPresence::Known).then_some(()).ok_or(Status::NO_LEADER)
    }

    /// Waits for a recent status, and for an election that has just begun.
    async fn settled(&self) {
        let mut polls = self.polled_at.subscribe();
        let mut changes = self.presence.subscribe();
        if polls.borrow().elapsed() > STATUS_AGE_MAX {
            self.poll_wanted.notify_one();
            let _ = timeout(POLL_TIME_MAX, polls.changed()).await;
        }
        if let LeaderPresence::Electing { since } = self.presence() {
            let elected = changes.wait_for(|it| *it == LeaderPresence::Known);
            let _ = timeout_at(since + FAILOVER_GRACE, elected).await;
        }
    }

    /// Waits until open streams must end.
    pub(crate) async fn lost(&self) {
        let _ = self.presence.subscribe().wait_for(|it| *it == LeaderPresence::Lost).await;
    }
}
