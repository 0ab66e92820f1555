//! Keeps a copy of the keys with a prefix current, through restarts, compactions, restores and
//! changes of the access rules. The keys must be in raft mode.
//!
//! 1. List the keys. If there is no copy yet, and the cluster gives no answer within the timeout,
//!    list the node's own keys with a stale read. A stale read never replaces a copy, which may be
//!    newer.
//! 2. Watch the keys from the list's revision on. The watch resumes by itself after an outage.
//! 3. If the watch can't continue, as after a compaction or a restore, go back to step 1.
//!
//! A change of the access rules hides or reveals keys without any event, but the watch reports it,
//! and the keys are then listed again. The watch can't report a change from before its start. So
//! the copy is compared with a checksum from the node once after the list, and, if the user may
//! read only a part, once after each outage.
//!
//! The watch also reports if a longer prefix leaves raft mode. The copy is then not current, and
//! the keys are listed every few seconds instead.
//!
//! A daemon of 0.8.0 reports neither, so the checksum and the mode are polled every few seconds.
//!
//! # Invariants
//!
//! - While all keys are in raft mode, the copy has all changes of a revision, or none.
//! - During an outage the copy is kept. It is dropped only if the cluster goes on without this
//!   client, because the user has lost the permission or the node was removed.

mod copy;
#[cfg(test)]
mod tests;

pub use copy::Update;

use std::collections::VecDeque;
use std::time::Duration;

use serde::de::IgnoredAny;

use crate::client::follow::copy::PrefixCopy;
use crate::client::watch::{self, CONNECT_MAX, PROGRESS, Watches};
use crate::client::{Error, Machine, Output, Patience, Policy, decode, pages, pipeline};
use crate::modes::Mode;
use crate::ops::Id;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::keys::{Range, Read, Selection};
use crate::ops::omitted::Omitted;
use crate::ops::range_watch::WatchRange;
use crate::ops::reply::{Item, List};
use crate::ops::request::{Call, Request};
use crate::ops::span::Span;
use crate::time::Time;

/// The pause between a failure and the next list.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The time between two comparisons of the copy with the node's checksum, and between two lists of
/// keys that are not all in raft mode.
const COMPARE_INTERVAL: Duration = Duration::from_secs(4);

/// The client waits this much longer than the node for a page, so that it gets the node's own
/// timeout error, which gives the reason.
const GRACE: Duration = Duration::from_millis(100);

/// The request id of a [`CopyCheck`]. The watch on the same connection has the id 0.
const CHECK_ID: u64 = 1;

/// An event that [`Follow`] reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The keys were listed. The update has only the differences from the previous copy.
    Loaded(Update),
    /// The watch has reached a revision. The update is empty if no key has changed.
    Advanced(Update),
    /// What the copy leaves out of the prefix. This may repeat the previous report.
    Omitted(Omitted),
    /// The copy was dropped, for this reason. The next `Loaded` has all keys.
    Dropped(Error),
    /// Changes arrive, so the copy is current.
    Current,
    /// The copy may be out of date, for this reason. Each failed attempt to recover repeats this.
    Outdated(Error),
}

/// A [`Machine`] that follows the keys with a prefix.
#[derive(Debug)]
pub struct Follow {
    prefix: String,
    policy: Policy,
    /// Whether a list is refused unless all its keys are in raft mode, and it is complete or
    /// `accepts_part`. That applies only until the first copy is loaded.
    checks_list: bool,
    fails_on: FatalFailures,
    /// Whether the first copy may lack keys that the user may not read.
    accepts_part: bool,
    copy: Option<PrefixCopy>,
    phase: FollowPhase,
    /// When the first of the lists was sent that have failed in a row.
    failing_since: Option<Time>,
    is_current: bool,
    outputs: VecDeque<Output<Event>>,
}

/// The failures of a list that end the machine, instead of being retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FatalFailures {
    None,
    Refusal,
    RefusalOrTimeout,
}

#[derive(Debug)]
enum FollowPhase {
    /// The next list begins at this time.
    Paused(Time, ListKind),
    Listing(Box<Listing>),
    Watching(Box<Watching>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ListKind {
    Linearizable,
    Stale,
}

#[derive(Debug)]
struct Listing {
    kind: ListKind,
    /// The request for the page that is awaited.
    request: Request,
    sent_at: Time,
    items: Vec<Item>,
    /// The revision of the first page, at which all pages are read.
    revision: Option<u64>,
    /// Whether a page has covered keys outside raft mode. The list then has no revision.
    has_other_modes: bool,
    omitted: Option<Omitted>,
}

#[derive(Debug)]
struct Watching {
    watches: Watches,
    /// Whether the user could read only a part of the prefix when the keys were listed.
    is_partial: bool,
    /// Whether the node of the current connection has said what the watch leaves out.
    reports_omissions: bool,
    /// Whether the list was linearizable, and no outage has followed. The copy is then current as
    /// soon as the watch begins.
    is_fresh: bool,
    /// The copy is not current before it has reached this revision, which a node has reported.
    node_revision: u64,
    compare_at: Option<Time>,
    check: Option<CopyCheck>,
}

/// A request in flight that tests whether the copy is still valid.
#[derive(Debug)]
enum CopyCheck {
    /// A scan for the node's checksum. Holds the request, and the checksum of the copy.
    Checksum(Box<Request>, u32),
    /// The request of [`watch::has_reached`], whose reply also shows the mode of the keys.
    Revision,
}

impl Follow {
    /// Starts following the keys with `prefix`. The machine never fails: it retries every error.
    pub fn new(now: Time, prefix: String, policy: Policy) -> Self {
        Self {
            prefix,
            policy,
            checks_list: false,
            fails_on: FatalFailures::None,
            accepts_part: true,
            copy: None,
            phase: FollowPhase::Paused(now, ListKind::Linearizable),
            failing_since: None,
            is_current: false,
            outputs: VecDeque::new(),
        }
    }

    /// Makes the machine fail if its first list is refused, or is not answered within the timeout.
    /// Unless it `accepts_part`, it also fails if the user may read only a part of the prefix.
    /// After the first [`Event::Loaded`], the machine retries every error.
    #[must_use]
    pub fn failing_at_start(self, accepts_part: bool) -> Self {
        Self { checks_list: true, fails_on: FatalFailures::RefusalOrTimeout, accepts_part, ..self }
    }

    /// Like [`Self::failing_at_start`], but the machine waits out an outage.
    #[must_use]
    pub fn failing_if_refused(self, accepts_part: bool) -> Self {
        Self { fails_on: FatalFailures::Refusal, ..self.failing_at_start(accepts_part) }
    }

    /// Makes the machine report each later failure as [`Event::Outdated`], and retry. A list that
    /// would have failed the machine is still not loaded.
    pub fn stop_failing(&mut self) {
        self.fails_on = FatalFailures::None;
    }

    /// Continues from the copy that another machine has loaded.
    pub fn adopt_copy(&mut self, items: Vec<Item>, revision: u64) {
        self.copy.get_or_insert_default().replace(items, revision);
        self.checks_list = false;
        self.stop_failing();
    }

    fn emit(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    fn become_outdated(&mut self, reason: Error) {
        self.is_current = false;
        self.emit(Event::Outdated(reason));
    }

    fn become_current(&mut self) {
        if !std::mem::replace(&mut self.is_current, true) {
            self.emit(Event::Current);
        }
    }

    /// Ends the watch by closing its connection, and lists the keys again at the time `at`.
    fn reload_at(&mut self, at: Time, kind: ListKind) {
        self.outputs.retain(|output| !matches!(output, Output::Send(..)));
        self.outputs.push_back(Output::Disconnect);
        self.phase = FollowPhase::Paused(at, kind);
    }

    fn begin_list(&mut self, now: Time, kind: ListKind) {
        let read = (kind == ListKind::Stale).then_some(Read::Stale);
        let request = Request::List(Range { prefix: self.prefix.clone(), read, ..Range::new() });
        let listing = Listing {
            kind,
            request,
            sent_at: now,
            items: Vec::new(),
            revision: None,
            has_other_modes: false,
            omitted: None,
        };
        self.send(None, listing.request.clone());
        self.phase = FollowPhase::Listing(Box::new(listing));
    }

    fn send(&mut self, id: Option<u64>, request: Request) {
        let timeout = Some(self.policy.timeout);
        let call = Call { id: id.map(Id::Unsigned), timeout, ..Call::new(request) };
        self.outputs.push_back(Output::Send(Box::new(call), CONNECT_MAX));
    }

    fn on_page(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let FollowPhase::Listing(listing) = &mut self.phase else { return Ok(()) };
        let reply = decode::reply::<List>(line)?;
        listing.has_other_modes |= reply.header.mode != Some(Mode::Raft);
        if listing.has_other_modes && self.checks_list {
            return Err(outside_raft_mode(&self.prefix));
        }
        if let Some(omitted) = &reply.header.omitted {
            if self.checks_list && !self.accepts_part {
                omitted.refuse_forbidden(&Span::prefix(&self.prefix))?;
            }
            listing.omitted.get_or_insert_default().add_page(omitted);
        }
        let revision = *listing.revision.get_or_insert(reply.header.revision.unwrap_or(0));
        listing.items.extend(reply.result.expect("a success has a result").items);
        if pages::go_on(&mut listing.request, line)? {
            listing.sent_at = now;
            let request = listing.request.clone();
            self.send(None, request);
            return Ok(());
        }
        let Listing { kind, has_other_modes, .. } = **listing;
        let items = std::mem::take(&mut listing.items);
        let omitted = listing.omitted.take();
        let is_partial = omitted.as_ref().is_some_and(|omitted| omitted.forbidden);
        let copy = self.copy.get_or_insert_default();
        let update = copy.replace(items, if has_other_modes { copy.revision() } else { revision });
        self.checks_list = false;
        self.stop_failing();
        self.failing_since = None;
        self.emit(Event::Loaded(update));
        if let Some(omitted) = omitted {
            self.emit(Event::Omitted(omitted));
        }
        if has_other_modes {
            self.become_outdated(outside_raft_mode(&self.prefix));
            self.reload_at(now + COMPARE_INTERVAL, ListKind::Linearizable);
            return Ok(());
        }
        if kind == ListKind::Stale {
            let message = "the cluster does not answer, so the keys are those of the local node";
            self.become_outdated(Failure::new(ErrorCode::NoQuorum, message).into());
        }
        self.begin_watch(now, revision, kind, is_partial);
        Ok(())
    }

    fn begin_watch(&mut self, now: Time, revision: u64, kind: ListKind, is_partial: bool) {
        // Unlike `watch`, `watch_range` reports the version and the lease of each key.
        let mut keys = WatchRange::new(Span::prefix(&self.prefix));
        keys.from = Some(revision + 1);
        keys.progress = Some(PROGRESS);
        self.phase = FollowPhase::Watching(Box::new(Watching {
            watches: Watches::new(now, vec![Request::WatchRange(keys)], self.policy),
            is_partial,
            reports_omissions: false,
            is_fresh: kind != ListKind::Stale,
            node_revision: revision,
            compare_at: Some(now + COMPARE_INTERVAL),
            check: None,
        }));
    }

    /// Handles a failed list, or a watch that can't continue.
    fn on_failure(&mut self, now: Time, error: Error) -> Result<(), Error> {
        let code = error.code();
        let is_transient = self.policy.may_pass(&error, Patience::Lasting);
        let mut next = ListKind::Linearizable;
        match &self.phase {
            FollowPhase::Watching(_) => {}
            FollowPhase::Listing(listing) => {
                let since = *self.failing_since.get_or_insert(listing.sent_at);
                let is_overdue = now.since(since) >= self.policy.timeout;
                let may_be_stale = self.copy.is_none() && listing.kind != ListKind::Stale;
                let is_permanent = !is_transient && code != Some(ErrorCode::Compacted);
                let is_fatal = match self.fails_on {
                    FatalFailures::None => false,
                    FatalFailures::Refusal => is_permanent,
                    FatalFailures::RefusalOrTimeout => is_permanent || is_overdue,
                };
                if is_overdue && may_be_stale && code.is_some() {
                    next = ListKind::Stale;
                } else if is_fatal {
                    return Err(error);
                } else if is_overdue {
                    self.failing_since = None;
                }
            }
            FollowPhase::Paused(..) => return Ok(()),
        }
        let is_shut_out = matches!(code, Some(ErrorCode::Denied | ErrorCode::Removed));
        if is_shut_out && !is_transient && self.copy.take().is_some() {
            self.emit(Event::Dropped(error.clone()));
        }
        self.become_outdated(error);
        self.reload_at(if next == ListKind::Stale { now } else { now + RETRY_PAUSE }, next);
        Ok(())
    }

    /// Passes an input to the watch, if it runs, and handles its outputs.
    fn drive_watches(
        &mut self,
        now: Time,
        input: impl FnOnce(&mut Watches) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let FollowPhase::Watching(watching) = &mut self.phase else { return Ok(()) };
        input(&mut watching.watches)?;
        while let FollowPhase::Watching(watching) = &mut self.phase
            && let Some(output) = watching.watches.output()
        {
            match output {
                Output::Event(event) => self.on_watch_event(now, event)?,
                Output::Send(call, within) => self.outputs.push_back(Output::Send(call, within)),
                Output::Disconnect => {
                    watching.check = None;
                    watching.is_fresh = false;
                    watching.reports_omissions = false;
                    self.outputs.retain(|output| !matches!(output, Output::Send(..)));
                    self.outputs.push_back(Output::Disconnect);
                }
            }
        }
        Ok(())
    }

    fn on_watch_event(&mut self, now: Time, event: watch::Event) -> Result<(), Error> {
        use watch::Event::{Begun, Behind, Changes, Interrupted, Progress, Responding, Silent};
        let (FollowPhase::Watching(watching), Some(copy)) = (&mut self.phase, &mut self.copy)
        else {
            unreachable!("the watch runs only after a list");
        };
        let node_revision = watching.node_revision;
        let mut update = None;
        match event {
            watch::Event::Omitted(_, omitted) if omitted.other_modes => {
                return Err(outside_raft_mode(&self.prefix));
            }
            watch::Event::Omitted(_, omitted) => {
                let is_change = std::mem::replace(&mut watching.reports_omissions, true);
                let has_other_part = is_change && omitted.forbidden;
                if has_other_part || omitted.forbidden != watching.is_partial {
                    self.reload_at(now, ListKind::Linearizable);
                } else {
                    self.emit(Event::Omitted(omitted));
                }
            }
            Changes(_, changes) => update = copy.apply(changes)?,
            Progress(_, revision) => update = copy.advance(revision),
            Begun(_, begun) => {
                watching.node_revision = begun.revision.unwrap_or(0);
                if watching.is_partial || !watching.reports_omissions {
                    watching.compare_at.get_or_insert(now + COMPARE_INTERVAL);
                }
                if watching.is_fresh {
                    self.become_current();
                }
            }
            Behind(_, seen) => self.check_revision(seen),
            Interrupted(error) => self.become_outdated(error),
            Silent => {
                let message = "the node is down, or cut off from the cluster";
                self.become_outdated(Failure::new(ErrorCode::NoQuorum, message).into());
            }
            Responding => {}
        }
        if let Some(update) = update {
            let has_caught_up = update.revision >= node_revision;
            self.emit(Event::Advanced(update));
            if has_caught_up {
                self.become_current();
            }
        }
        Ok(())
    }

    /// Asks the node whether the cluster has reached `revision`, unless another check is in flight.
    fn check_revision(&mut self, revision: u64) {
        if let FollowPhase::Watching(watching) = &mut self.phase
            && watching.check.is_none()
        {
            watching.check = Some(CopyCheck::Revision);
            let selection = Selection::Prefix(self.prefix.clone());
            self.send(Some(CHECK_ID), watch::has_reached(&selection, revision));
        }
    }

    /// Requests the node's checksum of the keys at the copy's revision, if that is due.
    fn compare_if_due(&mut self, now: Time) {
        let (FollowPhase::Watching(watching), Some(copy)) = (&mut self.phase, &self.copy) else {
            return;
        };
        if watching.compare_at.is_none_or(|at| now < at) {
            return;
        }
        watching.compare_at = Some(now + COMPARE_INTERVAL);
        if self.is_current && watching.watches.is_running() && watching.check.is_none() {
            let request = copy.checksum_request(&self.prefix);
            watching.check = Some(CopyCheck::Checksum(Box::new(request.clone()), copy.checksum()));
            self.send(Some(CHECK_ID), request);
        }
    }

    fn on_check_reply(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let FollowPhase::Watching(watching) = &mut self.phase else { return Ok(()) };
        match watching.check.take() {
            None => {}
            Some(CopyCheck::Revision) => match decode::reply::<IgnoredAny>(line) {
                Ok(reply) if reply.header.mode != Some(Mode::Raft) => {
                    return Err(outside_raft_mode(&self.prefix));
                }
                Err(error) if error.code() == Some(ErrorCode::BadRequest) => return Err(error),
                // Any other error means that the node lags or is cut off.
                Ok(_) | Err(_) => {}
            },
            Some(CopyCheck::Checksum(mut request, own)) => match copy::checksum_in(line) {
                Ok(_) if pages::go_on(&mut request, line)? => {
                    watching.check = Some(CopyCheck::Checksum(request.clone(), own));
                    self.send(Some(CHECK_ID), *request);
                }
                Ok(theirs) if theirs == Some(own) && watching.reports_omissions => {
                    watching.compare_at = None;
                }
                // Every node has reached revision 0, so this asks only for the mode.
                Ok(theirs) if theirs == Some(own) => self.check_revision(0),
                Err(error) if self.policy.may_pass(&error, Patience::Lasting) => {}
                Ok(_) | Err(_) => self.reload_at(now, ListKind::Linearizable),
            },
        }
        Ok(())
    }
}

fn outside_raft_mode(prefix: &str) -> Error {
    let message = format!("can't follow {prefix:?}: not all keys are in raft mode");
    let failure = Failure::new(ErrorCode::ModeMismatch, message);
    failure.with_hint("use a watch for keys in other modes").into()
}

impl Machine for Follow {
    type Event = Event;

    fn on_line(&mut self, now: Time, line: &[u8]) -> Result<(), Error> {
        let outcome = match self.phase {
            FollowPhase::Paused(..) => Ok(()),
            FollowPhase::Listing(_) => self.on_page(now, line),
            FollowPhase::Watching(_) if pipeline::id_of(line) == Some(CHECK_ID) => {
                self.on_check_reply(now, line)
            }
            FollowPhase::Watching(_) => {
                self.drive_watches(now, |watches| watches.on_line(now, line))
            }
        };
        outcome.or_else(|error| self.on_failure(now, error))
    }

    fn on_error(&mut self, now: Time, error: Error) -> Result<(), Error> {
        let outcome = match self.phase {
            FollowPhase::Paused(..) | FollowPhase::Listing(_) => Err(error),
            FollowPhase::Watching(_) => {
                self.drive_watches(now, |watches| watches.on_error(now, error))
            }
        };
        outcome.or_else(|error| self.on_failure(now, error))
    }

    fn on_idle(&mut self, now: Time) -> Result<(), Error> {
        if self.wake_at().is_none_or(|at| now < at) {
            return Ok(());
        }
        match self.phase {
            FollowPhase::Paused(_, kind) => self.begin_list(now, kind),
            FollowPhase::Listing(_) => {
                let timeout = Failure::new(ErrorCode::Timeout, "the node does not answer");
                self.on_failure(now, timeout.into())?;
            }
            FollowPhase::Watching(_) => {
                let outcome = self.drive_watches(now, |watches| watches.on_idle(now));
                outcome.or_else(|error| self.on_failure(now, error))?;
                self.compare_if_due(now);
            }
        }
        Ok(())
    }

    fn output(&mut self) -> Option<Output<Event>> {
        self.outputs.pop_front()
    }

    fn wake_at(&self) -> Option<Time> {
        match &self.phase {
            FollowPhase::Paused(at, _) => Some(*at),
            FollowPhase::Listing(listing) => Some(listing.sent_at + self.policy.timeout + GRACE),
            FollowPhase::Watching(watching) => {
                watching.watches.wake_at().into_iter().chain(watching.compare_at).min()
            }
        }
    }
}
