//! Adds to each answer about a prefix or range which kinds of key it has left out.
//!
//! A reply has that in its header. A watch also has it in the first line that follows a change, so
//! a client learns of hidden keys before it handles any later event. If the watch has asked for
//! progress lines, one is sent at once. Other watches get no line that they don't expect.
//!
//! A change of the access rules or the modes is noticed at once. Binary keys are counted again only
//! for a progress line, so that a write costs nothing for the watches that don't see it.

use std::collections::BTreeMap;
use std::sync::Arc;

use distdb_protocol::access::{Rules, User, Visible};
use distdb_protocol::ops::keys::{Moment, Selection};
use distdb_protocol::ops::omitted::Omitted;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::watching::WatchLine;

use crate::modes::raft::RaftMode;
use crate::node::Node;
use crate::step::{Answer, Effects, RequestId};

/// The unanswered requests and the open watches that concern a prefix or range.
#[derive(Debug, Default)]
pub(super) struct OmissionTracker {
    open: BTreeMap<RequestId, Box<RangeRequest>>,
    /// The access rules and the digest of the mode table for which the watches were last reviewed.
    reviewed: (Arc<Rules>, u64),
}

#[derive(Debug)]
struct RangeRequest {
    span: Span,
    /// `None` if access rules hide nothing from the request, whatever they are.
    reader: Option<Arc<User>>,
    /// The points in history at which binary keys are counted; `None` is that of the answer.
    moments: Vec<Option<Moment>>,
    sees_only_raft_mode: bool,
    /// For a watch that has begun: the result of its latest review.
    reviewed: Option<Review>,
    /// Whether the watch's client has yet to be sent `reviewed`.
    is_unsent: bool,
}

#[derive(Debug, Default, PartialEq)]
struct Review {
    omitted: Omitted,
    /// The keys that the user may read. A watch also reports a change from one part to another.
    visible: Option<Visible>,
}

impl OmissionTracker {
    /// Call this before the request is narrowed to the keys that its user may read.
    pub(super) fn track(&mut self, id: RequestId, call: &Call) {
        if let Some(request) = RangeRequest::of(call) {
            self.open.insert(id, Box::new(request));
        }
    }

    pub(super) fn forget(&mut self, id: RequestId) {
        self.open.remove(&id);
    }

    /// Reviews all watches if the rules or the modes have changed. Returns those with a new report.
    fn review_watches(&mut self, raft_mode: &RaftMode) -> Vec<RequestId> {
        let state = raft_mode.state();
        let (rules, digest) = &self.reviewed;
        if Arc::ptr_eq(rules, &state.rules) && *digest == state.modes.digest() {
            return Vec::new();
        }
        self.reviewed = (Arc::clone(&state.rules), state.modes.digest());
        let mut changed = Vec::new();
        for (id, watch) in &mut self.open {
            watch.review_watch(raft_mode);
            if watch.is_unsent {
                changed.push(*id);
            }
        }
        changed
    }

    fn on_answer(&mut self, id: RequestId, answer: &mut Answer, raft_mode: Option<&RaftMode>) {
        let Some(request) = self.open.get_mut(&id) else { return };
        match (&mut *answer, raft_mode) {
            (Answer::Reply(header, Ok(reply)), _) => {
                let served = header.term.and(header.revision);
                let review = raft_mode.map(|raft_mode| request.review(raft_mode, served));
                let review = review.unwrap_or_default();
                header.omitted = Some(Box::new(review.omitted.clone()));
                request.reviewed = matches!(reply, Reply::Watch(_)).then_some(review);
            }
            (Answer::Watch(WatchLine::Progress { omitted, .. }), Some(raft_mode)) => {
                request.review_watch(raft_mode);
                *omitted = request.take_unsent(raft_mode);
            }
            (Answer::Watch(WatchLine::Events { omitted, .. }), Some(raft_mode)) => {
                *omitted = request.take_unsent(raft_mode);
            }
            (Answer::Reply(_, Err(_)) | Answer::Watch(_), _) => {}
        }
        if answer.is_last() {
            self.forget(id);
        }
    }
}

impl RangeRequest {
    /// Returns `None` for a request that leaves no key out, such as one for a single key.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others leave no key out")]
    fn of(call: &Call) -> Option<Self> {
        let reader = call.user.as_ref().filter(|user| !user.is_privileged);
        let new = |span, moments: &[Option<Moment>], sees_only_raft_mode| Self {
            span,
            reader: reader.cloned(),
            moments: moments.to_vec(),
            sees_only_raft_mode,
            reviewed: None,
            is_unsent: false,
        };
        let range = |span: &Span| span.key().is_none().then(|| span.clone());
        let revision = |revision| Some(Moment::Revision(revision));
        Some(match call.request.unwrapped() {
            Request::List(list) => {
                let span = Span::bounded(&list.prefix, list.start.as_deref(), list.end.as_deref());
                new(span, &[list.at], list.at.is_some())
            }
            Request::Scan(scan) => {
                let at = scan.revision.map(Moment::Revision).or(scan.at_ms.map(Moment::UnixMs));
                new(range(&scan.span)?, &[at], true)
            }
            Request::Diff(diff) => {
                let span = Span::bounded(&diff.prefix, diff.start.as_deref(), None);
                new(span, &[revision(diff.from), diff.to.and_then(revision)], true)
            }
            Request::PrefixHistory(history) => {
                new(Span::prefix(&history.prefix), &[revision(0), None], true)
            }
            Request::Conflicts(conflicts) => {
                new(Span::bounded(&conflicts.prefix, conflicts.start.as_deref(), None), &[], false)
            }
            Request::WatchRange(watch) => new(range(&watch.span)?, &[None], true),
            // A deletion is denied unless it may remove all keys, and it removes binary keys too.
            Request::DeleteRange(delete) => {
                Self { reader: None, ..new(range(&delete.span)?, &[], true) }
            }
            watch if watch.is_watch() => match watch.selections().first()? {
                Selection::Prefix(prefix) => new(Span::prefix(prefix), &[None], false),
                Selection::Key(_) => return None,
            },
            _ => return None,
        })
    }

    /// Finds out what the request leaves out. `served` is the revision of its answer, or `None` for
    /// the current one.
    fn review(&self, raft_mode: &RaftMode, served: Option<u64>) -> Review {
        let state = raft_mode.state();
        let limited = self.reader.as_deref().filter(|user| state.rules.limit(user));
        let visible = match (limited, self.span.cover()) {
            (Some(user), Selection::Prefix(prefix)) => state.rules.visible(user, &prefix),
            (None, _) | (_, Selection::Key(_)) => Some(Visible::default()),
        };
        let whole = self.span.with_binary();
        let parts =
            visible.as_ref().map(|visible| readable_parts(visible, &whole)).unwrap_or_default();
        let count = |at: &Option<Moment>| -> u64 {
            let revision = at.map(|at| state.revision_of(at)).or(served).unwrap_or(state.revision);
            parts
                .iter()
                .map(|part| raft_mode.state_with(revision).count_binary(part, revision))
                .sum()
        };
        let mut omitted = Omitted::default();
        omitted.forbidden = !whole.is_filled_by(&parts);
        omitted.who = limited.filter(|_| omitted.forbidden).map(|user| user.name().to_owned());
        if self.span.is_text_only() {
            omitted.binary = self.moments.iter().map(count).max().unwrap_or(0);
        }
        omitted.other_modes = self.sees_only_raft_mode && !self.span.is_all_raft(&state.modes);
        Review { omitted, visible }
    }

    /// Reviews a watch that has begun. An unsent notice of forbidden keys stays even if the
    /// permission has returned, because the watch may have hidden changes meanwhile.
    fn review_watch(&mut self, raft_mode: &RaftMode) {
        let Some(before) = &self.reviewed else { return };
        if self.is_unsent && before.omitted.forbidden {
            return;
        }
        let review = self.review(raft_mode, None);
        self.is_unsent |= review != *before;
        self.reviewed = Some(review);
    }

    fn take_unsent(&mut self, raft_mode: &RaftMode) -> Option<Box<Omitted>> {
        if !std::mem::take(&mut self.is_unsent) {
            return None;
        }
        let omitted = self.reviewed.as_ref()?.omitted.clone();
        self.review_watch(raft_mode);
        Some(Box::new(omitted))
    }
}

impl Node {
    /// Completes the outgoing answers in `effects`, which the access rules have already filtered.
    pub(super) fn report_omissions(&mut self, effects: &mut Effects<Self>) {
        if self.omissions.open.is_empty() {
            return;
        }
        let raft_mode = self.raft_mode.as_ref();
        let changed = raft_mode.map(|raft_mode| self.omissions.review_watches(raft_mode));
        for watch in changed.unwrap_or_default() {
            if let Some(line) = self.progress_line_now(watch) {
                effects.answer(watch, line);
            }
        }
        effects.retain_answers(|id, answer| {
            self.omissions.on_answer(id, answer, raft_mode);
            true
        });
    }
}

/// Returns the parts of the range `span` that are `visible`. Some may be empty.
fn readable_parts(visible: &Visible, span: &Span) -> Vec<Span> {
    let (Some(prefixes), Ok((start, end))) = (visible.prefixes(), span.bounds()) else {
        return vec![span.clone()];
    };
    prefixes.into_iter().map(|prefix| Span::bytes(prefix, Some(start), end)).collect()
}

#[cfg(test)]
mod tests;
