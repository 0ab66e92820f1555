//! A stream of changes that survives switching nodes.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use common::identity::ClusterId;
use common::key::Key;
use common::modes::Mode;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::request::Call;
use common::ops::watching::{WatchBegun, WatchEvent, WatchLine};

use crate::client::arrival::Outage;
use crate::client::decode;
use crate::client::retry::{self, Patience};
use crate::client::{Client, Deadline};
use crate::cmd::watch::Wish;
use crate::cmd::watch::known::Known;
use crate::term::output::Output;
use crate::term::problem::{Code, Problem};

/// How often a quiet node is to say how far it is.
pub(super) const PROGRESS: Duration = Duration::from_secs(1);

/// Silence this long means that the node is hung or, in raft mode, has no leader.
const STALE_AFTER: Duration = PROGRESS.saturating_mul(3);

/// A node that lives takes a connection at once, and says soon that the watch begins. Meanwhile
/// nothing else is done.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The lines of one revision are handed out together, up to so many bytes.
const TOGETHER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An element of the stream.
#[derive(Debug)]
pub(super) enum Item {
    /// All changes of one revision, or part of a very large one. Complete up to `revision`.
    Events { events: Vec<WatchEvent>, revision: u64, bytes: usize },
    /// Everything up to this revision was delivered.
    Progress(u64),
}

/// A partly received revision.
#[derive(Debug, Default)]
struct Open {
    /// What is not handed out yet, and its bytes as they came.
    events: Vec<WatchEvent>,
    bytes: usize,
    /// How many changes were handed out.
    handed: usize,
    /// How many of these come again: a watch goes on with whole revisions.
    again: usize,
}

impl Open {
    /// Takes the changes of a line. Those to be handed out, if it is time.
    fn take(&mut self, events: &[WatchEvent], bytes: usize, more: bool) -> Option<Vec<WatchEvent>> {
        let known = self.again.min(events.len());
        self.again -= known;
        self.events.extend_from_slice(&events[known..]);
        self.bytes += bytes;
        if more && self.bytes < TOGETHER_BYTES_MAX {
            return None;
        }
        self.handed += self.events.len();
        Some(std::mem::take(&mut self.events))
    }

    /// The connection is lost: all of the revision comes again.
    fn begin_again(&mut self) {
        *self = Self { handed: self.handed, again: self.handed, ..Self::default() };
    }
}

/// A watch, over one connection after the other.
pub(super) struct Stream {
    client: Client,
    outage: Outage,
    wish: Wish,
    /// The first revision that was not completely delivered.
    resume: u64,
    open: Open,
    known: Known,
    /// A revision that was handled up to a key.
    handled: Option<(u64, Key)>,
    /// The mode that numbers the revisions, unless it is raft. We can't resume from such numbers.
    counted_by: Option<Mode>,
    cluster: Option<ClusterId>,
    /// The last revision of raft mode that any node has shown.
    seen: u64,
    /// Whether the node has said that the watch has begun.
    is_begun: bool,
    /// When it was asked.
    asked_at: Instant,
    /// When to connect again.
    connect_at: Instant,
    heard_at: Instant,
    is_stale: bool,
}

impl Stream {
    /// Starts a watch, and returns the node's confirmation with it.
    pub(super) fn begin(
        mut client: Client,
        wish: Wish,
        from: Option<u64>,
    ) -> Result<(Self, WatchBegun), Problem> {
        let begun = client.ask::<WatchBegun>(&wish.request(from));
        let begun = begun.map_err(|problem| missed(problem, from, &wish))?;
        let mut known = Known::default();
        known.begin(begun.state.clone());
        let (connect_at, heard_at) = (Instant::now(), Instant::now());
        let stream = Self {
            client,
            outage: Outage::default(),
            wish,
            resume: if begun.mode.is_none() { begun.from } else { 1 },
            open: Open::default(),
            known,
            handled: None,
            counted_by: begun.mode,
            cluster: begun.cluster,
            seen: begun.revision.filter(|_| begun.mode.is_none()).unwrap_or(0),
            is_begun: true,
            asked_at: heard_at,
            connect_at,
            heard_at,
            is_stale: false,
        };
        Ok((stream, begun))
    }

    /// The last completely delivered revision of raft mode.
    pub(super) fn told(&self) -> u64 {
        self.resume.saturating_sub(1)
    }

    /// Skips the first revision up to this key, which was already handled.
    pub(super) fn pass_over(&mut self, last: Option<Key>) {
        self.handled = last.map(|last| (self.resume, last));
    }

    pub(super) fn as_fd(&self) -> Option<BorrowedFd<'_>> {
        self.client.as_fd()
    }

    /// When there is something to do, even if nothing has come.
    pub(super) fn wake_at(&self) -> Option<Instant> {
        let is_heeded = !self.is_stale || self.client.has_others();
        let stale_at = is_heeded.then(|| self.heard_at + STALE_AFTER);
        let connect_at = (!self.client.is_connected()).then_some(self.connect_at);
        let is_asked = self.client.is_connected() && !self.is_begun;
        let begin_by = is_asked.then(|| self.asked_at + self.client.timeout());
        [stale_at, connect_at, begin_by].into_iter().flatten().min()
    }

    /// The next item, without blocking.
    pub(super) fn ready(&mut self, output: &Output) -> Result<Option<Item>, Problem> {
        loop {
            if let Err(problem) = self.connect() {
                self.interrupt(problem, output)?;
            }
            match self.client.receive_ready() {
                Ok(Some(line)) => {
                    if let Some(item) = self.on_line(&line, output)? {
                        return Ok(Some(item));
                    }
                }
                Ok(None) if self.has_no_beginning() => {
                    let message = "the node did not confirm the start of the watch";
                    let problem = Failure::new(ErrorCode::Timeout, message).into();
                    self.interrupt(problem, output)?;
                }
                Ok(None) => return self.heed_silence(output).map(|()| None),
                Err(problem) => self.interrupt(problem, output)?,
            }
        }
    }

    fn connect(&mut self) -> Result<(), Problem> {
        if self.client.is_connected() || Instant::now() < self.connect_at {
            return Ok(());
        }
        (self.is_begun, self.asked_at) = (false, Instant::now());
        self.open.begin_again();
        let deadline = Deadline::after(CONNECT_MAX);
        self.client.send(&Call::new(self.wish.request(Some(self.resume))), deadline)
    }

    fn has_no_beginning(&self) -> bool {
        let is_asked = self.client.is_connected() && !self.is_begun;
        is_asked && self.asked_at.elapsed() >= self.client.timeout()
    }

    fn on_line(&mut self, line: &[u8], output: &Output) -> Result<Option<Item>, Problem> {
        if !self.is_begun {
            return match decode::result::<WatchBegun>(line) {
                Ok(begun) => self.go_on(begun, output).map(|()| None),
                Err(problem) => self.interrupt(problem, output).map(|()| None),
            };
        }
        self.hear(output);
        match serde_json::from_slice(line).map_err(|error| decode::unreadable(&error))? {
            WatchLine::Events { events, revision, more, mode: Some(mode), .. } => {
                let mut events = events.to_vec();
                self.known.take(&mut events, (mode, more, revision));
                Ok(self.wanted(events, line.len()))
            }
            WatchLine::Events { events, revision, more, mode: None, .. } => {
                (self.resume, self.seen) = (revision + u64::from(!more), self.seen.max(revision));
                let taken = self.open.take(&events, line.len(), more);
                let Some(mut events) = taken else { return Ok(None) };
                let bytes = std::mem::take(&mut self.open.bytes);
                if !more {
                    self.open = Open::default();
                }
                if let Some((_, last)) = self.handled.take_if(|(cut, _)| *cut == revision)
                    && let Some(place) = events.iter().position(|event| event.key == last)
                {
                    events.drain(..=place);
                }
                Ok(self.wanted(events, bytes))
            }
            WatchLine::Progress { progress, .. } => {
                if self.counted_by.is_none() {
                    self.check_place(progress)?;
                    self.resume = self.resume.max(progress + 1);
                }
                Ok(Some(Item::Progress(progress)))
            }
            WatchLine::End { resume, error, .. } => {
                let is_moved = |why: &Failure| why.code == ErrorCode::ModeMismatch;
                if self.counted_by.is_none() {
                    self.resume = self.resume.max(resume);
                } else if error.as_ref().is_some_and(is_moved) {
                    self.resume = resume; // The keys are in raft mode from there on.
                    self.client.leave();
                    self.connect_at = Instant::now();
                    return Ok(None);
                }
                let ended = || Failure::new(ErrorCode::ShuttingDown, "the node ended the watch");
                let problem = Problem::from(error.unwrap_or_else(ended));
                self.interrupt(problem, output).map(|()| None)
            }
        }
    }

    /// Another node, or the same one after a restart, has taken the watch.
    fn go_on(&mut self, begun: WatchBegun, output: &Output) -> Result<(), Problem> {
        let WatchBegun { state, mode, revision, cluster, .. } = begun;
        if self.cluster.is_some() && cluster.is_some() && self.cluster != cluster {
            let message = "the watched cluster was replaced by another cluster";
            return Err(Failure::bad_request(message).into());
        }
        (self.is_begun, self.counted_by) = (true, mode);
        if mode.is_some() {
            self.resume = 1;
        } else if let Some(revision) = revision {
            self.check_place(revision)?;
        }
        if self.outage.end() || !state.is_empty() {
            let from = format!("from revision {}", self.resume);
            output.note(&format!("resuming {}", as_it_is(&state).unwrap_or(from)));
        }
        self.known.begin(state);
        Ok(())
    }

    /// Checks that a node at this revision is merely behind, not restored from an older copy.
    fn check_place(&mut self, revision: u64) -> Result<(), Problem> {
        if revision >= self.seen {
            self.seen = revision;
            return Ok(());
        }
        let deadline = Deadline::after(CONNECT_MAX);
        super::check_reached(&mut self.client.another(), &self.wish, self.seen, deadline)
    }

    /// What is to be handed out of these changes, if anything is.
    fn wanted(&self, mut events: Vec<WatchEvent>, bytes: usize) -> Option<Item> {
        events.retain(|event| self.wish.has(event.kind));
        let is_any = self.wish.only.is_none() || !events.is_empty();
        is_any.then(|| Item::Events { events, revision: self.told(), bytes })
    }

    /// Schedules a reconnection if the problem is transient.
    fn interrupt(&mut self, problem: Problem, output: &Output) -> Result<(), Problem> {
        if !retry::may_pass(&problem, Patience::Lasting, &self.client) {
            return Err(missed(problem, Some(self.resume), &self.wish));
        }
        let is_ours = problem.code == Code::Node(ErrorCode::SlowConsumer);
        let pause = if is_ours { Duration::ZERO } else { retry::pause(&problem) };
        self.client.leave();
        self.connect_at = Instant::now() + pause;
        if is_ours {
            return Ok(());
        }
        let then = format!("to resume from revision {}", self.resume);
        let borne = self.outage.bear(problem, &then, &self.client.globals, output);
        borne.map_err(|problem| missed(problem, Some(self.resume), &self.wish))
    }

    fn hear(&mut self, output: &Output) {
        self.heard_at = Instant::now();
        if std::mem::take(&mut self.is_stale) {
            output.note("the node is responding again; its events are current");
        }
    }

    /// Silence is the only sign that a node is cut off.
    fn heed_silence(&mut self, output: &Output) -> Result<(), Problem> {
        if self.heard_at.elapsed() < STALE_AFTER {
            return Ok(());
        }
        if self.client.has_others() {
            self.client.leave();
            (self.connect_at, self.heard_at) = (Instant::now(), Instant::now());
        }
        if std::mem::replace(&mut self.is_stale, true) {
            return Ok(());
        }
        let seconds = STALE_AFTER.as_secs();
        let message =
            format!("no sign of life for {seconds} s; the node may be cut off and missing changes");
        if self.wish.requires_quorum {
            let problem = Problem::from(Failure::new(ErrorCode::NoQuorum, message));
            return Err(missed(problem, Some(self.resume), &self.wish));
        }
        output.note(&message);
        Ok(())
    }
}

/// How a watch goes on with keys of modes without history, if there are any.
pub(super) fn as_it_is(state: &[Mode]) -> Option<String> {
    let modes: Vec<_> = state.iter().map(|mode| mode.as_str()).collect();
    let what = "with the current value of each key: no history is kept in";
    (!modes.is_empty()).then(|| format!("{what} {} mode", modes.join(" and ")))
}

/// Adds a hint on how to resume a watch that ended early.
fn missed(problem: Problem, resume: Option<u64>, wish: &Wish) -> Problem {
    let Some(resume) = resume else { return problem };
    let go_on = if problem.code == Code::Node(ErrorCode::Compacted) {
        let floor = problem.floor.map_or_else(String::new, |floor| format!(" to {floor}"));
        format!("changes from revision {resume}{floor} are no longer kept; {}", wish.anew)
    } else {
        format!("resume with --from {resume}")
    };
    let hint = match &problem.hint {
        Some(hint) => format!("{hint}; {go_on}"),
        None => go_on,
    };
    problem.with_hint(hint)
}

#[cfg(test)]
mod tests;
