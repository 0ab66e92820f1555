//! Starts, feeds and ends watches, whose keys may be in any of the node's modes.

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::range_watch::{Progress, Progressed, WatchRange};
use distdb_protocol::ops::reply::{Cancelled, Reply};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::{EventKinds, WatchBegun};
use distdb_protocol::ops::{Id, admin};
use distdb_protocol::time::Time;
use distdb_store::kv::history::compacted;

use crate::modes::raft::refused;
use crate::node::Node;
use crate::step::held_effects::{AwaitedSyncGroup, DurabilityRequirement};
use crate::step::{Answer, Effects, RequestId};
use crate::watch::Watch;

impl Node {
    /// Starts a watch. In raft mode, it may start from a future revision, or from any that is still
    /// in the history. Causal and broadcast mode keep no history to replay. If a client asks them
    /// for a start revision, the watch first sends the current state of its keys instead.
    pub(super) fn watch(
        &mut self,
        now: Time,
        request: RequestId,
        id: Option<Id>,
        args: admin::Watch,
        span: Option<Span>,
        continues: bool,
    ) -> Result<Reply, Failure> {
        let admin::Watch { selection, from, previous, progress, events } = args;
        let kinds = events.unwrap_or(EventKinds::ALL);
        let modes =
            if span.is_some() { vec![Mode::Raft] } else { self.modes_of_selection(&selection)? };
        let watch = Watch { id, selection, modes, previous, progress };
        let name = watch.id.as_ref();
        if name.is_some_and(|id| self.watches.find(request.connection, id).is_some()) {
            let message = "this connection already has a watch with that id";
            return Err(Failure::bad_request(message));
        }
        let modes = watch.modes.clone();
        let next = self.revision_of(watch.modes[0]) + 1;
        for mode in &modes {
            match (mode, &self.raft_mode) {
                (Mode::Causal, _) => self.require_causal()?.check_ready()?,
                (Mode::Raft, Some(raft_mode)) => raft_mode.check_standing()?,
                (Mode::Raft, None) | (Mode::Broadcast, _) => self.broadcast.check_ready()?,
            }
        }
        let is_resumed = |mode: &Mode| *mode != Mode::Raft && from.is_some();
        let state: Vec<Mode> = modes.iter().copied().filter(is_resumed).collect();
        let from = match &self.raft_mode {
            Some(raft_mode) if modes[0] == Mode::Raft => {
                let from = from.unwrap_or(next);
                let state = if continues { raft_mode.state_with(from) } else { raft_mode.state() };
                state.check_kept(from).map_err(refused)?;
                self.watches.begin_filtered(now, request, watch, kinds, span);
                self.watches.move_to(request, from);
                from
            }
            Some(_) | None => {
                self.watches.begin_filtered(now, request, watch, kinds, span);
                next
            }
        };
        for mode in &state {
            self.watches.begin_with_state(request, *mode);
        }
        let mode = Some(modes[0]).filter(|mode| *mode != Mode::Raft);
        let cluster = self.cluster();
        Ok(Reply::Watch(WatchBegun { from, state, mode, revision: Some(next - 1), cluster }))
    }

    /// Begins a watch of a key range. Keys in the range that are not in raft mode are ignored.
    pub(super) fn watch_range(
        &mut self,
        now: Time,
        request: RequestId,
        id: Option<Id>,
        WatchRange { span, from, previous, progress, events, continues, .. }: WatchRange,
    ) -> Result<Reply, Failure> {
        self.check_raft().and_then(|()| self.mode_of(""))?;
        let args = admin::Watch { selection: span.cover(), from, previous, progress, events };
        self.watch(now, request, id, args, Some(span), continues)
    }

    /// Answers `progress` with the revision up to which a connection's watches have been sent their
    /// events. Answers on a connection keep their order, so the client gets those events first.
    pub(super) fn progress(
        &self,
        now: Time,
        connection: u64,
        args: &Progress,
    ) -> Result<Reply, Failure> {
        self.check_raft().and_then(|()| self.mode_of(""))?;
        Ok(Reply::Progressed(Progressed::from_fields(
            self.watches.sent_up_to(connection, args.watches.as_deref()),
            self.watches.position(),
            self.raft_mode.as_ref().is_some_and(|raft_mode| raft_mode.is_fresh(now)),
        )))
    }

    /// Returns the replication modes that the watched key or prefix may have keys in, in the order
    /// raft, causal, broadcast. The order matters: each mode has its own revision counter, and a
    /// watch reports the revisions of the first mode in this list.
    fn modes_of_selection(&self, selection: &Selection) -> Result<Vec<Mode>, Failure> {
        let (text, has_more) = match selection {
            Selection::Key(key) => (key.as_str(), false),
            Selection::Prefix(prefix) => (prefix.as_str(), true),
        };
        let mode = self.mode_of(text)?;
        let Some(raft_mode) = self.raft_mode.as_ref().filter(|_| has_more) else {
            return Ok(vec![mode]);
        };
        let may_have = |mode: &Mode| raft_mode.state().modes.may_have(text, *mode);
        Ok([Mode::Raft, Mode::Causal, Mode::Broadcast].into_iter().filter(may_have).collect())
    }

    /// Marks all changes up to raft mode's current revision as already sent to watches, so that the
    /// changes from before a restart are not reported as new.
    pub(super) fn skip_past_changes(&mut self) {
        if let Some(raft_mode) = &self.raft_mode {
            let state = raft_mode.state();
            self.watches.advance(state.revision, &state.history, |_, _| {});
        }
    }

    /// Returns the revision up to which the changes in `mode` have been sent to watches, ignoring
    /// watches that are still catching up.
    fn revision_of(&self, mode: Mode) -> u64 {
        match (mode, &self.causal) {
            (Mode::Raft, _) => self.watches.position(),
            (Mode::Causal, Some(causal)) => causal.revision(),
            (Mode::Causal, None) | (Mode::Broadcast, _) => self.broadcast.revision(),
        }
    }

    /// Sends the current revision to watches that have been idle for their progress interval. Skips
    /// watches in raft mode while this node may be cut off from the leader, because it may have
    /// missed changes (pitfall W8 in `spec/PROPERTIES.md`).
    pub(super) fn send_watch_progress(&mut self, now: Time, effects: &mut Effects<Self>) {
        let is_fresh = self.raft_mode.as_ref().is_none_or(|raft_mode| raft_mode.is_fresh(now));
        for request in self.watches.take_quiet(now) {
            let Some(mode) = self.watches.get(request).map(|watch| watch.modes[0]) else {
                continue;
            };
            let revision = self.revision_of(mode);
            let may_report = mode != Mode::Raft || is_fresh;
            if may_report && let Some(line) = self.watches.progress(request, revision) {
                let needs = if mode == Mode::Raft {
                    DurabilityRequirement::Nothing
                } else {
                    DurabilityRequirement::Visible
                };
                effects.needing(needs, |effects| effects.answer(request, line));
            }
        }
    }

    /// Builds a progress line for the watch `request` before it is due. Returns `None` if the watch
    /// has not asked for progress lines.
    pub(super) fn progress_line_now(&self, request: RequestId) -> Option<Answer> {
        let watch = self.watches.get(request).filter(|watch| watch.progress.is_some())?;
        let reached = self.watches.reached(request, self.revision_of(watch.modes[0]))?;
        self.watches.progress(request, reached)
    }

    /// Returns the client connections that have a watch with a backlog of changes to send. Omits a
    /// connection while earlier answers to it are held back for a disk sync.
    pub fn catching_up(&self) -> impl Iterator<Item = u64> + use<> {
        let all = self.watches.catching_up().into_iter();
        let free = all
            .filter(|connection| self.syncing.held.wait_of(*connection) == AwaitedSyncGroup::Over);
        free.collect::<Vec<_>>().into_iter()
    }

    /// Sends more events to the watches of `connection`, once its client has read the events sent
    /// so far. Ends the watches that have fallen too far behind.
    pub(super) fn on_writable(&mut self, connection: u64, effects: &mut Effects<Self>) {
        self.watches.on_read(connection);
        if let Some(raft_mode) = &self.raft_mode {
            let floor = raft_mode.state().history.floor();
            let source = |revision| {
                let state = raft_mode.state_with(revision);
                (&state.history, Some(state))
            };
            let send = |to, answer| effects.answer(to, answer);
            for request in self.watches.catch_up_from(connection, source, send) {
                self.end_watch(request, Some(compacted(floor)), effects);
            }
        }
        let holder = (&self.broadcast, self.broadcast.revision());
        let send = |to, answer| effects.answer(to, answer);
        let mut lost = self.watches.tell_newest(connection, holder, send);
        if let Some(causal) = &self.causal {
            let send = |to, answer| effects.answer(to, answer);
            lost.extend(self.watches.tell_newest(connection, (causal, causal.revision()), send));
        }
        for request in lost {
            let message = "the client reads too slowly: too many changes are queued for this watch";
            let failure = Failure::new(ErrorCode::SlowConsumer, message);
            self.end_watch(request, Some(failure), effects);
        }
    }

    /// Updates the open watches after a prefix has changed its replication mode.
    ///
    /// A watch may cover keys in several modes, but reports the revisions of only one, its main
    /// mode. If its main mode has changed, the watch is ended, because it would miss changes.
    /// Otherwise it continues, and also covers the new mode.
    ///
    /// `sent_up_to` is the last raft-mode revision that was sent to watches before the mode
    /// changed.
    pub(super) fn update_watch_modes(&mut self, sent_up_to: u64, effects: &mut Effects<Self>) {
        let Some(raft_mode) = &self.raft_mode else { return };
        let digest = raft_mode.state().modes.digest();
        if std::mem::replace(&mut self.watched_modes_digest, digest) == digest {
            return;
        }
        for request in self.watches.requests() {
            let watch = self.watches.get(request).filter(|_| !self.watches.is_of_range(request));
            let Some(watch) = watch else { continue };
            let modes = self.modes_of_selection(&watch.selection).unwrap_or_default();
            if modes.first() == watch.modes.first() {
                self.watches.widen(request, &modes);
                continue;
            }
            let message = "the watched keys have changed mode";
            let failure = Failure::new(ErrorCode::ModeMismatch, message);
            let failure = failure.with_hint("start a new watch");
            // Tell the client at which raft-mode revision this watch ended. A new watch in raft
            // mode can start there without missing a change.
            self.etcd_watches.forget(request);
            let was_raft = watch.modes[0] == Mode::Raft;
            let sent_up_to = if was_raft { self.watches.position() } else { sent_up_to };
            if let Some(end) = self.watches.end(request, sent_up_to, Some(failure)) {
                effects.answer(request, end);
            }
        }
    }

    pub(super) fn end_watch(
        &mut self,
        request: RequestId,
        error: Option<Failure>,
        effects: &mut Effects<Self>,
    ) {
        self.etcd_watches.forget(request);
        let Some(mode) = self.watches.get(request).map(|watch| watch.modes[0]) else { return };
        let revision = self.revision_of(mode);
        if let Some(end) = self.watches.end(request, revision, error) {
            effects.answer(request, end);
        }
    }

    pub(super) fn cancel(
        &mut self,
        now: Time,
        connection: u64,
        target: &Id,
        effects: &mut Effects<Self>,
    ) -> Reply {
        if let Some(watch) = self.watches.find(connection, target) {
            self.end_watch(watch, None, effects);
            return Reply::Cancel(Cancelled { cancelled: true });
        }
        let found = self.waits.cancel(connection, target);
        if let Some(request) = found {
            let failure = Failure::new(ErrorCode::Timeout, "the wait was cancelled");
            effects.answer(request, Answer::Reply(self.header(), Err(failure)));
        }
        let cancelled = found.is_some()
            || self
                .raft_mode
                .as_mut()
                .is_some_and(|raft_mode| raft_mode.cancel(now, connection, target))
            || self.causal.as_mut().is_some_and(|causal| causal.cancel(now, connection, target));
        Reply::Cancel(Cancelled { cancelled })
    }
}

#[cfg(test)]
mod tests;
