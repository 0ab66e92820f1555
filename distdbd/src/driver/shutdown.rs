//! Graceful shutdown.
//!
//! 1. Draining: the clients that wait for `stopping`, such as gateways, are answered. The node
//!    serves as usual until they have finished their work and disconnected.
//! 2. Retiring: the socket is removed, and new requests are refused. The node transfers its
//!    leadership, and answers the open requests of its clients and of other nodes. If its stop
//!    would end the majority, it waits until an observer has taken over its vote.
//! 3. The remaining clients are notified that the node is stopping, and everything is sent.
//!
//! Each step has a deadline, counted from the signal. The process must have ended after 5 s.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use common::consensus::{Raft, Standing};
use common::node::Node;
use common::step::{Answer, Effects, Input, Protocol};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::condition::Condition::{Leader, Members, Synced};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::reply::{Header, Reply};
use distdb_protocol::ops::request::Request;
use distdb_service::server::ShutdownSignals;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::control::ClientInput;
use crate::control::clients::ConnectedClients;
use crate::driver::Driver;

const DRAINED_BY: Duration = Duration::from_millis(2_000);
const RETIRED_BY: Duration = Duration::from_millis(3_600);

/// How long a node that was removed from its cluster may take to shut down. This leaves it time to
/// answer the removal request, if one of its own clients sent it.
const LEFT_BY: Duration = Duration::from_millis(500);

/// How long a node that learns of its removal from a peer's refusal keeps its socket. It may have
/// just started, and its watchers must have the time to reconnect and to learn of the removal.
const TELLING_TIME: Duration = Duration::from_secs(1);

/// How long after the shutdown signal the node waits for its last fsync. Answers that still wait
/// for the disk at that time are not sent.
const SYNCED_BY: Duration = Duration::from_millis(4_000);

/// How long after the shutdown signal the node disconnects the clients that have not read their
/// remaining answers.
const ENDED_BY: Duration = Duration::from_millis(4_300);

/// How long a stopping leader keeps running after it has handed over its leadership.
///
/// Followers may still forward writes to it. It answers them with `NotLeader`, so that they can
/// retry with the new leader. The time exceeds a round trip between continents.
const PASS_BACK_TIME: Duration = Duration::from_millis(300);

/// Just before it exits, the node reads the requests that are left in its clients' sockets, and
/// refuses each. It stops once no further request has turned up for this long.
const LAST_REQUEST_TIME_MAX: Duration = Duration::from_millis(100);

/// The state of a shutdown in progress.
#[derive(Debug)]
pub(crate) struct GracefulShutdown {
    begun: Instant,
    /// The deadline of the current phase of the shutdown.
    until: Instant,
    step: ShutdownPhase,
    /// The Raft voters when the shutdown began. If they change during the shutdown, the node logs
    /// the new ones.
    voters: Vec<NodeName>,
}

#[derive(Debug)]
enum ShutdownPhase {
    /// The node has told the clients on these connections that it is stopping, and waits for them
    /// to disconnect.
    Draining(BTreeSet<u64>),
    /// This node was the leader, and waits until another node has taken over the leadership.
    HandingOver,
    /// The node has handed over its leadership, and keeps running until the given time. If a
    /// follower still forwards a write, the node answers `NotLeader`, so that the follower can
    /// retry with the new leader.
    PassingBack(Instant),
    /// The node was removed, and tells that to its clients for [`TELLING_TIME`].
    Telling,
    Retiring,
}

impl GracefulShutdown {
    /// When the event loop must wake up to continue the shutdown.
    pub(super) fn deadline(&self) -> Instant {
        if let ShutdownPhase::PassingBack(until) = self.step {
            until.min(self.until)
        } else {
            self.until
        }
    }
}

pub(super) fn refusal() -> Failure {
    Failure::new(ErrorCode::ShuttingDown, "the node is shutting down")
}

impl Driver {
    /// Begins the graceful shutdown.
    pub(super) fn on_signal(&mut self, signal: &'static str) {
        tracing::info!(signal, "shutting down");
        self.supervisor.stopping();
        let begun = Instant::now();
        let step = ShutdownPhase::Draining(BTreeSet::new());
        let until = begun + DRAINED_BY;
        let voters = self.voter_names();
        self.shutdown = Some(GracefulShutdown { begun, until, step, voters });
    }

    fn voter_names(&self) -> Vec<NodeName> {
        let members = self.node.raft().into_iter().flat_map(|raft| raft.configuration().members());
        members.filter(|(_, member)| member.votes).map(|(_, member)| member.name.clone()).collect()
    }

    /// Logs the current Raft voters if they have changed during the shutdown. After stopping the
    /// whole cluster, the operator must know which machines are needed to get a quorum again.
    fn warn_of_moved_votes(&self) {
        let mut voters = self.voter_names();
        if self.shutdown.as_ref().is_some_and(|shutdown| shutdown.voters != voters) {
            voters.sort();
            let names: Vec<_> = voters.iter().map(NodeName::as_str).collect();
            tracing::warn!(
                "votes have moved during this stop; the cluster needs a majority of {}",
                names.join(", ")
            );
        }
    }

    /// Runs the first phase of the shutdown: notifies the clients that have asked to be told of a
    /// stop, such as gateways. Begins the next phase once they have disconnected, or the deadline
    /// has passed.
    pub(super) fn await_drain(&mut self, effects: &mut Effects<Node>) {
        let now = self.now();
        let Some(GracefulShutdown { begun, until, step, .. }) = &mut self.shutdown else { return };
        let ShutdownPhase::Draining(notified) = step else { return };
        notified.extend(self.node.stop_waiters());
        self.node.step(now, Input::AnnounceStop, effects);
        notified.retain(|connection| self.clients.is_connected(*connection));
        if !notified.is_empty() && Instant::now() < *until {
            return;
        }
        let leads = self.node.raft().is_some_and(Raft::leads);
        *step = if leads { ShutdownPhase::HandingOver } else { ShutdownPhase::Retiring };
        *until = *begun + RETIRED_BY;
        self.socket.remove();
        self.node.step(now, Input::Retire, effects);
    }

    /// Returns a refusal if the node is shutting down and no longer serves `request`. Returns
    /// `None` if the request should be handled as usual.
    pub(super) fn answer_during_shutdown(
        &self,
        request: &Request,
    ) -> Option<Result<Reply, Failure>> {
        match (&self.shutdown.as_ref()?.step, request) {
            // Refuse these requests from the very start of the shutdown. A restart script uses them
            // to wait for the new process, and must not get its answer from the old one.
            (
                ShutdownPhase::Draining(_),
                Request::Explain(_) | Request::Wait(Synced | Members(_) | Leader),
            ) => Some(Err(refusal())),
            (ShutdownPhase::Draining(_) | ShutdownPhase::Telling, _) => None,
            (
                ShutdownPhase::HandingOver
                | ShutdownPhase::PassingBack(_)
                | ShutdownPhase::Retiring,
                _,
            ) => Some(Err(refusal())),
        }
    }

    /// Handles a report from the member at `address` that this node was removed from the cluster.
    ///
    /// The removal is not saved to disk, so that it can be undone. Suppose that the operator ran
    /// `distdbd recover` on that member, although this node has newer data. This node must then
    /// still be able to restart as a member of the old cluster.
    pub(super) fn on_refused_as_removed(
        &mut self,
        address: &str,
        may_be_recovery: bool,
        effects: &mut Effects<Node>,
    ) {
        let is_first_notice =
            self.node.raft().is_some_and(|raft| raft.standing() != Standing::Removed);
        if is_first_notice {
            let member = self.node.other_members().find(|member| member.address == address);
            let by = member.map_or(address, |member| member.name.as_str());
            tracing::warn!("{by} says that this node was removed");
            self.may_be_left_behind = may_be_recovery;
        }
        self.node.step(self.now(), Input::Removed, effects);
    }

    /// Stops because the node was removed from its cluster.
    pub(super) fn leave(&mut self) {
        let path = self.storage.disk().path().display();
        let own = self.node.own_causal_writes_lost_by_removal();
        let of_others = self.node.causal_writes_lost_by_removal().saturating_sub(own);
        // Check whether this node's own Raft log still lists it as a member. If so, the cause of
        // the removal may be `distdbd recover` on another node: unlike an ordinary removal, a
        // recovery never reaches this node's log.
        let is_unrecorded = self.node.raft().is_some_and(Raft::is_member);
        if own > 0 && is_unrecorded {
            tracing::warn!(
                "this node holds up to {own} unsent causal writes, and {path} may be their only \
                 copy. To export them, run distdbd recover --apply --force --moved on a copy of \
                 it, start that with --listen 127.0.0.2:0 and no --join, and run distdbctl export. \
                 distdbctl help recover has the steps"
            );
        } else if own > 0 {
            tracing::warn!("the removal discards up to {own} unsent causal writes of this node");
        }
        if of_others > 0 {
            tracing::warn!(
                "this node has received up to {of_others} causal writes of other members that it \
                 has not seen on the remaining ones. They are lost only if their writers are gone, \
                 too; distdbctl help recover then says how to export them from {path}"
            );
        }
        let first = if own > 0 { "export its unsent writes, and then " } else { "" };
        if is_unrecorded && self.may_be_left_behind {
            tracing::warn!(
                "this node's log does not record its removal. The cause may be distdbctl member \
                 remove or prune, --forget-after, a new machine of this name, or distdbd recover \
                 on another node. Its data is kept in {path}; to join again, {first}move that aside. \
                 To undo a recovery, stop the survivor and the nodes that have joined it \
                 since, move their data directories aside, and start the old members again. That \
                 discards all later writes, and revisions and fencing tokens go backwards. See \
                 distdbctl help recover"
            );
        } else if is_unrecorded {
            tracing::warn!(
                "the cause of the removal may be distdbctl member remove or prune, --forget-after, \
                 or a new machine of this name. This node's data is kept in {path}; to join again, \
                 {first}move that aside"
            );
        }
        tracing::warn!("this node was removed from its cluster; shutting down");
        self.supervisor.removed();
        self.supervisor.stopping();
        let was_told =
            self.node.cluster().is_some() && self.node.raft().is_none_or(Raft::is_member);
        let (step, time) = if was_told && self.shutdown.is_none() {
            (ShutdownPhase::Telling, TELLING_TIME)
        } else {
            self.socket.remove();
            (ShutdownPhase::Retiring, LEFT_BY)
        };
        let begun = self.shutdown.as_ref().map_or_else(Instant::now, |shutdown| shutdown.begun);
        let voters = self.voter_names();
        self.shutdown = Some(GracefulShutdown { begun, until: begun + time, step, voters });
    }

    /// Advances the shutdown, and returns whether the event loop can end: nothing is left to hand
    /// over or to answer, or the deadline has passed.
    pub(super) fn may_end(&mut self) -> bool {
        let is_vote_needed = self.shutdown.is_some() && self.is_vote_needed();
        let Some(GracefulShutdown { until, step, .. }) = &mut self.shutdown else { return false };
        let now = Instant::now();
        let node = &self.node;
        let is_alone = !node.other_members().any(|member| node.is_connected(member.id));
        let is_led = !is_vote_needed
            && !node.is_handing_over()
            && node.raft().and_then(Raft::leader).is_some();
        match *step {
            ShutdownPhase::Draining(_) => return false,
            ShutdownPhase::HandingOver | ShutdownPhase::PassingBack(_) if is_alone => {
                *step = ShutdownPhase::Retiring;
            }
            ShutdownPhase::HandingOver if is_led => {
                *step = ShutdownPhase::PassingBack(now + PASS_BACK_TIME);
            }
            ShutdownPhase::PassingBack(until) if until <= now => *step = ShutdownPhase::Retiring,
            ShutdownPhase::HandingOver
            | ShutdownPhase::PassingBack(_)
            | ShutdownPhase::Telling
            | ShutdownPhase::Retiring => {}
        }
        let is_done = matches!(step, ShutdownPhase::Retiring)
            && (is_alone || !node.is_handing_over() && !node.owes_answers())
            && self.clients.are_answered()
            && !is_vote_needed;
        is_done || *until <= now
    }

    fn is_vote_needed(&self) -> bool {
        self.node.raft().is_some_and(|raft| raft.must_delay_stop(self.now()))
    }

    /// Runs the last phase of the shutdown, after the event loop has ended. Answers the remaining
    /// clients, and sends everything that is still queued for peers and clients.
    pub(super) async fn end(mut self, mut signals: ShutdownSignals) -> io::Result<()> {
        let begun = self.shutdown.as_ref().expect("the loop has ended").begun;
        self.socket.remove();
        self.warn_of_moved_votes();
        self.warn_of_unsent_writes();
        // The remaining deadlines of the shutdown count from `begun`. If the process was paused,
        // they may have passed already. So move `begun` forward if necessary, to leave time for
        // answering clients.
        let begun =
            Instant::now().checked_sub(RETIRED_BY).map_or(begun, |earliest| earliest.max(begun));
        let mut effects = Effects::default();
        self.refuse_held(&mut effects);
        self.node.step(self.now(), Input::Stop, &mut effects);
        self.commit(effects)?;
        tokio::select! {
            outcome = self.finish(begun + SYNCED_BY) => outcome?,
            () = sleep_until(begun + ENDED_BY) => tracing::warn!("dropping slow clients"),
            name = signals.next() => tracing::warn!(signal = name, "exiting immediately"),
        }
        Ok(())
    }

    /// At shutdown, warns if this node has causal-mode writes that may exist on no other node.
    /// Skipped if the node was removed from the cluster, because the removal logs its own warning.
    fn warn_of_unsent_writes(&self) {
        let is_removed = self.node.raft().is_some_and(|raft| raft.standing() == Standing::Removed);
        let unsent = self.node.unsent_causal_writes();
        if unsent > 0 && !is_removed {
            tracing::warn!(
                "this node holds up to {unsent} unsent causal writes. Keep its data directory: it \
                 sends them when it starts again"
            );
        }
    }

    async fn finish(mut self, synced_by: Instant) -> io::Result<()> {
        while self.node.is_syncing()
            && let Ok(Some(synced)) = timeout_at(synced_by, self.synced.recv()).await
        {
            let mut effects = Effects::default();
            self.on_synced(synced, &mut effects)?;
            self.commit(effects)?;
        }
        self.storage.disk_mut().submit(None, Duration::ZERO);
        drop(self.storage);
        let header = self.node.header();
        tokio::join!(
            self.peers.finish(),
            refuse_remaining_requests(self.clients, self.client_inputs, header)
        );
        drop(self.registry); // Ends the links to agents, which are among the writers.
        self.client_writers.close();
        self.client_writers.wait().await;
        // Wait for the log writer to exit, which closes this channel.
        let _ = timeout_at(synced_by, self.synced.recv()).await;
        Ok(())
    }
}

/// Refuses the requests that clients have already sent, and ends the connections.
async fn refuse_remaining_requests(
    mut clients: ConnectedClients,
    mut inputs: mpsc::Receiver<ClientInput>,
    header: Header,
) {
    clients.close_inputs();
    let mut until = Instant::now() + LAST_REQUEST_TIME_MAX;
    while let Ok(Some(input)) = timeout_at(until, inputs.recv()).await {
        match input {
            ClientInput::Opened { connection, client } => {
                client.close_input();
                clients.open(connection, *client);
            }
            ClientInput::Request { id, call, taken } => {
                if clients.expect(id, &call, taken) {
                    let _ = clients.answer(id, Answer::Reply(header.clone(), Err(refusal())));
                    clients.flush();
                }
                until = Instant::now() + LAST_REQUEST_TIME_MAX;
            }
            ClientInput::Scraped(..)
            | ClientInput::Answered { .. }
            | ClientInput::Closed { .. } => {}
        }
    }
    clients.finish(&header, &refusal());
}
