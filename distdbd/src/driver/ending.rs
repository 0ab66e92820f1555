//! Graceful shutdown.
//!
//! 1. New clients are refused: the socket is removed, and connections are no longer read.
//! 2. The node transfers its leadership, and answers its open requests. The event loop keeps
//!    running for a limited time to do so.
//! 3. The remaining clients are told that the node is stopping, and everything is sent.

use std::io;
use std::time::Duration;

use common::node::Node;
use common::protocol::{Effects, Input, Protocol};
use common::raft::{Raft, Standing};
use distdb_process::server::EndSignals;
use tokio::time::{Instant, timeout_at};

use crate::control::ClientInput;
use crate::driver::Driver;

/// How long the node may take to hand over, and to answer its requests. Together with the times
/// below, it is less than the 5 s after which the process must have ended.
const RETIRE_TIME_MAX: Duration = Duration::from_millis(1_500);

/// The same for a node that was removed: a client may have asked for that here.
const LEAVE_TIME_MAX: Duration = Duration::from_millis(500);

/// How long the last lines may take. Clients that have not read them by then lose them.
const END_TIME_MAX: Duration = Duration::from_millis(2_500);

/// How much of that the last syncs may take. Clients whose answers wait for them get none.
const SYNC_TIME_MAX: Duration = Duration::from_millis(2_000);

/// How long to wait for requests that were read before the end began.
const LAST_REQUESTS_TIME_MAX: Duration = Duration::from_millis(100);

impl Driver {
    /// Begins to stop because of a signal.
    pub(super) fn retire(&mut self, signal: &'static str, effects: &mut Effects<Node>) {
        tracing::info!(signal, "shutting down");
        self.supervisor.stopping();
        self.stop_listening(RETIRE_TIME_MAX);
        self.node.step(self.now(), Input::Retire, effects);
    }

    /// The member at `address` refuses this node as removed. That is also how the survivor of a
    /// recovery answers, and this node's data may be the better copy. So nothing is saved.
    pub(super) fn on_shut_out(&mut self, address: &str, effects: &mut Effects<Node>) {
        let is_news = self.node.raft().is_some_and(|raft| raft.standing() != Standing::Removed);
        if is_news {
            let member = self.node.other_members().find(|member| member.address == address);
            let by = member.map_or(address, |member| member.name.as_str());
            tracing::warn!("{by} says that this node was removed");
        }
        self.node.step(self.now(), Input::Removed, effects);
    }

    /// Stops because the node was removed from its cluster.
    pub(super) fn leave(&mut self) {
        // A recovery reaches this node only as another node's claim, never through its own log.
        if self.node.raft().is_some_and(Raft::is_member) {
            tracing::warn!(
                "this node's log does not record its removal. If nobody ran distdbctl member \
                 remove, the cause may be distdbd recover on another node. Its data is kept in \
                 {}. To undo a recovery, stop the survivor and the nodes that have joined it \
                 since, move their data directories aside, and start the old members again. That \
                 discards all later writes, and revisions and fencing tokens go backwards. See \
                 distdbctl help recover",
                self.storage.disk().path().display()
            );
        }
        tracing::warn!("this node was removed from its cluster; shutting down");
        self.supervisor.removed();
        self.supervisor.stopping();
        self.stop_listening(LEAVE_TIME_MAX);
    }

    fn stop_listening(&mut self, time_max: Duration) {
        self.ending = Some(Instant::now() + time_max);
        self.stop.cancel();
        drop(self.socket.take());
        self.clients.stop_reading();
    }

    /// Whether the loop can end: there is nothing left to hand over or to answer, or no time.
    pub(super) fn may_end(&self) -> bool {
        let Some(until) = self.ending else { return false };
        let is_done = !self.node.is_handing_over()
            && self.client_inputs.is_empty()
            && self.held.is_empty()
            && self.clients.are_answered();
        is_done || until <= Instant::now()
    }

    /// Answers the remaining clients, and sends everything.
    pub(super) async fn end(mut self, mut signals: EndSignals) -> io::Result<()> {
        let mut effects = Effects::default();
        // Requests that were already read are still carried out. The channel ends with the last
        // reader.
        while let Ok(Some(input)) =
            tokio::time::timeout(LAST_REQUESTS_TIME_MAX, self.client_inputs.recv()).await
        {
            if let Some(input @ ClientInput::Request { .. }) = self.admit(input) {
                self.on_client(input, &mut effects);
            }
        }
        self.refuse_held(&mut effects);
        self.node.step(self.now(), Input::Stop, &mut effects);
        self.commit(effects)?;
        let begun = Instant::now();
        while self.node.is_syncing()
            && let Ok(Some(synced)) = timeout_at(begun + SYNC_TIME_MAX, self.synced.recv()).await
        {
            let mut effects = Effects::default();
            self.on_synced(synced, &mut effects)?;
            self.commit(effects)?;
        }
        self.storage.disk_mut().submit(None, Duration::ZERO);
        drop(self.storage);
        while self.clients.has_more() {
            self.clients.flush();
        }
        drop(self.clients);
        let written = async {
            self.client_writers.close();
            self.client_writers.wait().await;
            self.peers.finish().await;
            // The channel ends with the log writer.
            let _ = timeout_at(begun + SYNC_TIME_MAX, self.synced.recv()).await;
        };
        tokio::select! {
            () = written => {}
            () = tokio::time::sleep_until(begun + END_TIME_MAX) => tracing::warn!("dropping slow clients"),
            name = signals.next() => tracing::warn!(signal = name, "exiting immediately"),
        }
        Ok(())
    }
}
