//! Graceful shutdown.
//!
//! 1. Draining: the clients that wait for `stopping`, such as gateways, are answered. The node
//!    serves as usual until they have finished their work and disconnected.
//! 2. Retiring: the socket is removed, and new requests are refused. The node transfers its
//!    leadership, and answers the open requests of its clients and of other nodes. If its stop would
//!    end the majority, it waits until an observer has its vote.
//! 3. The remaining clients are notified that the node is stopping, and everything is sent.
//!
//! Each step has a deadline, counted from the signal. The process must have ended after 5 s.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use common::identity::NodeName;
use common::node::Node;
use common::ops::condition::Condition::{Leader, Members, Synced};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::reply::{Header, Reply};
use common::ops::request::Request;
use common::protocol::{Answer, Effects, Input, Protocol};
use common::raft::{Raft, Standing};
use distdb_process::server::ShutdownSignals;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::control::ClientInput;
use crate::control::clients::ConnectedClients;
use crate::driver::Driver;

const DRAINED_BY: Duration = Duration::from_millis(2_000);
const RETIRED_BY: Duration = Duration::from_millis(3_600);

/// The deadline of a node that was removed: a client may have requested the removal here.
const LEFT_BY: Duration = Duration::from_millis(500);

/// Clients whose answers wait for a later sync get none.
const SYNCED_BY: Duration = Duration::from_millis(4_000);

/// Clients that have not read their last lines by then lose them.
const ENDED_BY: Duration = Duration::from_millis(4_300);

/// How long a former leader stays to pass back the writes that are on their way to it: longer than
/// a round trip between continents.
const PASS_BACK_TIME: Duration = Duration::from_millis(300);

/// How long to wait for the next of the requests that clients have sent already.
const LAST_REQUEST_TIME_MAX: Duration = Duration::from_millis(100);

/// A shutdown that has begun.
#[derive(Debug)]
pub(crate) struct GracefulShutdown {
    begun: Instant,
    /// The deadline of the current step.
    until: Instant,
    step: ShutdownPhase,
    /// The voters at the time of the signal.
    voters: Vec<NodeName>,
}

#[derive(Debug)]
enum ShutdownPhase {
    /// With the connections that were notified, and are still open.
    Draining(BTreeSet<u64>),
    /// Retiring as the leader, or before a successor is known.
    HandingOver,
    /// Retiring as a former leader, until then.
    PassingBack(Instant),
    Retiring,
}

impl GracefulShutdown {
    /// When the loop has to look at it again.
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
    /// Begins to stop.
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
        members.filter(|(_, it)| it.votes).map(|(_, it)| it.name.clone()).collect()
    }

    /// Someone who shuts everything down must know which machines the next start needs.
    fn warn_of_moved_votes(&self) {
        let mut voters = self.voter_names();
        if self.shutdown.as_ref().is_some_and(|it| it.voters != voters) {
            voters.sort();
            let names: Vec<_> = voters.iter().map(NodeName::as_str).collect();
            tracing::warn!(
                "votes have moved during this stop; the cluster needs a majority of {}",
                names.join(", ")
            );
        }
    }

    /// Announces the stop, and retires once the notified clients have left.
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

    /// The outcome of a request that the shutdown decides.
    pub(super) fn answer_during_shutdown(
        &self,
        request: &Request,
    ) -> Option<Result<Reply, Failure>> {
        match (&self.shutdown.as_ref()?.step, request) {
            // A script that waits for the restarted node must not get this one's answer.
            (
                ShutdownPhase::Draining(_),
                Request::Explain(_) | Request::Wait(Synced | Members(_) | Leader),
            ) => Some(Err(refusal())),
            (ShutdownPhase::Draining(_), _) => None,
            (
                ShutdownPhase::HandingOver
                | ShutdownPhase::PassingBack(_)
                | ShutdownPhase::Retiring,
                _,
            ) => Some(Err(refusal())),
        }
    }

    /// The member at `address` refuses this node as removed. That is also how the survivor of a
    /// recovery answers, and this node's data may be the better copy. So nothing is saved.
    pub(super) fn on_shut_out(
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
        // A recovery reaches this node only as another node's claim, never through its own log.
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
        self.socket.remove();
        let begun = self.shutdown.as_ref().map_or_else(Instant::now, |shutdown| shutdown.begun);
        let voters = self.voter_names();
        self.shutdown = Some(GracefulShutdown {
            begun,
            until: begun + LEFT_BY,
            step: ShutdownPhase::Retiring,
            voters,
        });
    }

    /// Whether the loop can end: there is nothing left to hand over or to answer, or no time.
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

    /// Answers the remaining clients, and sends everything.
    pub(super) async fn end(mut self, mut signals: ShutdownSignals) -> io::Result<()> {
        let begun = self.shutdown.as_ref().expect("the loop has ended").begun;
        self.warn_of_moved_votes();
        self.warn_of_unsent_writes();
        // After a pause of the process, the answers still get their time.
        let begun = Instant::now().checked_sub(RETIRED_BY).map_or(begun, |it| it.max(begun));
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

    /// A node that was removed has said so already.
    fn warn_of_unsent_writes(&self) {
        let is_removed = self.node.raft().is_some_and(|it| it.standing() == Standing::Removed);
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
        tokio::join!(self.peers.finish(), dismiss(self.clients, self.client_inputs, header));
        drop(self.registry); // The links to agents are among the writers.
        self.client_writers.close();
        self.client_writers.wait().await;
        // The channel ends with the log writer.
        let _ = timeout_at(synced_by, self.synced.recv()).await;
        Ok(())
    }
}

/// Refuses each request that a client has managed to send, and ends the connections.
async fn dismiss(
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
                clients.open(connection, client);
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
