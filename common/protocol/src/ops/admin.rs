//! Operations on a node or the cluster rather than on keys.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::modes::{Mode, Rule};
use crate::ops::Id;
use crate::ops::codec::{
    FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, field_via_serde, request_struct,
};
use crate::ops::condition::Condition;
use crate::ops::failure::Failure;
use crate::ops::fault::{Direction, Fault, FaultKind};
use crate::ops::keys::Selection;
use crate::ops::watch_event::{EventKind, EventKinds};

/// The longest delay that a fault may inject. A longer delay is better simulated by a partition or
/// a failed disk.
const DELAY_MS_MAX: f64 = 60_000.0;

/// The largest clock offset that fault injection accepts: a century in either direction. Within
/// that range, years keep four digits, and timestamps stay exact as JSON numbers.
const OFFSET_MS_MAX: f64 = 100.0 * 365.25 * 86_400_000.0;

request_struct! {
    /// Watches a key or a prefix for changes.
    Watch(selection: Selection) {
        /// The first revision to report; default: the next change.
        from: Option<u64> = None,
        /// Includes the key's previous value in each watch event.
        previous: bool = false,
        /// The interval of progress notifications on an idle watch.
        progress as "progress_ms": Option<Duration> = None,
        #[serde(skip)]
        events: Option<EventKinds> = None,
    }
}

/// - `events` (list of `put`, `delete`, `expire`): The kinds of events that the watch sends;
///   default: all. A key that is removed because its lease ends gives an `expire`, not a `delete`.
impl JsonField for EventKinds {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        let kinds: Option<Vec<EventKind>> = from.read("events")?;
        Ok(kinds.map(Self::from_iter))
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        to.json("events", "", &self.iter().collect::<Vec<_>>());
    }
}

request_struct! {
    /// Ends a watch or a waiting request of the same connection.
    Cancel(target: Id) {}
}

request_struct! {
    /// The `sync` request, which makes this node fetch the keys of every connected peer and merge
    /// them into its own copy.
    #[derive(Default)]
    Sync() {
        /// Synchronizes only the keys with this prefix.
        prefix: Option<String> = None,
        /// Reports what the sync would change, without changing anything.
        dry_run: bool = false,
    }
}

request_struct! {
    /// Reads the node's recent events.
    #[derive(Default)]
    Recent() {
        /// How far back from now to return events; default: all events.
        last as "last_ms": Option<Duration> = None,
        /// The maximum number of events; the newest are returned.
        limit: Option<usize> = None,
    }
}

request_struct! {
    /// Removes a member, given by name or id.
    RemoveMember(member: String) {
        /// Reports the effect of removing the member, without doing it.
        dry_run: bool = false,
        /// Removes the member even if it may hold causal-mode writes that no other connected
        /// member has. Only the node that receives the request checks that.
        #[serde(skip)]
        force: bool = false,
    }
}

request_struct! {
    /// Promotes a member, given by name or id.
    OfMember(member: String) {
        /// Reports the effect of promoting the member, without doing it.
        dry_run: bool = false,
    }
}

request_struct! {
    /// Sets how many of the cluster's members are Raft voters.
    #[derive(Default)]
    Seats() {
        /// The desired number of Raft voters. Omit it to read the current settings without changing
        /// them.
        seats: Option<usize> = None,
    }
}

request_struct! {
    /// Returns a node's diagnostics.
    #[derive(Default)]
    Inspect() {
        /// The name of the member whose diagnostics to return; default: this node.
        member: Option<String> = None,
        /// Includes the names of keys and prefixes in the diagnostics.
        keys: bool = false,
        /// Returns the activity data that `distdbctl top` shows, instead of diagnostics. That data
        /// includes key prefixes and the values of locks.
        activity: bool = false,
    }
}

request_struct! {
    /// Transfers the cluster's leadership to another voter.
    #[derive(Default)]
    TransferLeader() {
        /// The new leader, by name or id; by default, the most up-to-date voter.
        member: Option<String> = None,
    }
}

request_struct! {
    /// Sets the mode of all keys with a prefix.
    ModeSet(prefix: String, rule: Rule) {
        /// Checks whether the replication mode can be changed, without changing it.
        dry_run: bool = false,
    }
}

request_struct! {
    /// Explains why reads or writes work or fail.
    #[derive(Default)]
    Explain() {
        /// Explains requests for this key, according to its replication mode. Without a key, the
        /// cluster's default mode is assumed.
        key: Option<Key> = None,
        /// Whether to explain reads or writes; default: both.
        purpose as "for": Option<Purpose> = None,
    }
}

/// The kind of request that `explain` examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    Read,
    Write,
}

field_via_serde!(Purpose);

/// - `mode` (string): Required. `raft`, `causal` or `broadcast`.
/// - `resolver` (string): In causal mode: `siblings`, `lww`, `max`, `min`, `counter` or `set`.
impl JsonField for Rule {
    fn take(from: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
        let mode: Mode = from.require("mode")?;
        let rule = Self::new(mode, from.take("resolver")?);
        let why = || format!("{} mode has no resolvers", mode.as_str());
        rule.map(Some).ok_or_else(|| from.invalid("resolver", &why()))
    }

    fn put(&self, _: &str, to: &mut JsonObjectWriter) {
        self.mode().put("mode", to);
        self.resolver().put("resolver", to);
    }
}

/// - `for` (string): Required. `leader`, `members=N`, `synced`, `stopping`, `revision>=N`,
///   `key KEY` or `key`.
/// - `key` (string): The key, if `for` is just `key`.
impl FieldGroup for Condition {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let text: String = from.require("for")?;
        if text.eq_ignore_ascii_case("key") {
            return from.require("key").map(Self::Key);
        }
        text.parse().map_err(|error| from.invalid("for", &format!("{error}")))
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        self.to_string().put("for", to);
    }
}

/// The lowest limit that a `rate` fault accepts, in bytes per second. Heartbeats alone need about
/// half of this rate.
const BYTES_PER_SECOND_MIN: f64 = 4_096.0;

fn rate(bytes: f64) -> u32 {
    u32::try_from(round_to_i64(bytes)).unwrap_or(u32::MAX)
}

/// - `set` (string): `isolate`, `partition`, `drop`, `delay`, `duplicate`, `rate`, `disk`, `clock` or
///   `heal`. Without it, the active faults are listed.
/// - `peers` (list of string): The names of the affected peers; default: all.
/// - `direction` (string): `both`, `in` or `out`.
/// - `amount` (number): A probability for `drop` and `duplicate`, bytes/s for `rate`, otherwise
///   milliseconds.
impl FieldGroup for Option<Fault> {
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure> {
        let Some(set) = from.take::<String>("set")? else { return Ok(None) };
        let delay = |ms: f64| Duration::from_secs_f64(ms / 1_000.0);
        let kind = match &*set {
            "isolate" => FaultKind::Isolate,
            "partition" => FaultKind::Partition,
            "heal" => FaultKind::Heal,
            "drop" => FaultKind::Drop(amount(from, 0.0, 1.0)?),
            "duplicate" => FaultKind::Duplicate(amount(from, 0.0, 1.0)?),
            "delay" => FaultKind::Delay(delay(amount(from, 0.0, DELAY_MS_MAX)?)),
            "rate" => FaultKind::Rate(rate(amount(from, BYTES_PER_SECOND_MIN, u32::MAX.into())?)),
            "disk" => FaultKind::Disk(delay(amount(from, 0.0, DELAY_MS_MAX)?)),
            "clock" => FaultKind::Clock(round_to_i64(amount(from, -OFFSET_MS_MAX, OFFSET_MS_MAX)?)),
            other => {
                let why = format!(
                    "{other:?} is not one of: isolate, partition, drop, delay, duplicate, \
                     rate, disk, clock, heal"
                );
                return Err(from.invalid("set", &why));
            }
        };
        let peers = from.take("peers")?;
        let direction = from.take("direction")?;
        let is_node_fault = matches!(kind, FaultKind::Disk(_) | FaultKind::Clock(_));
        if is_node_fault && (peers.is_some() || direction.is_some()) {
            let message = format!("a {set} fault does not accept `peers` or `direction`");
            return Err(Failure::bad_request(message));
        }
        let peers = peers.unwrap_or_default();
        let direction = direction.unwrap_or_default();
        Ok(Some(Fault { kind, peers, direction }))
    }

    fn write(&self, to: &mut JsonObjectWriter) {
        let Some(fault) = self else { return };
        let ms = |delay: Duration| delay.as_secs_f64() * 1_000.0;
        let (set, amount) = match fault.kind {
            FaultKind::Isolate => ("isolate", None),
            FaultKind::Partition => ("partition", None),
            FaultKind::Heal => ("heal", None),
            FaultKind::Drop(probability) => ("drop", Some(probability)),
            FaultKind::Duplicate(probability) => ("duplicate", Some(probability)),
            FaultKind::Delay(delay) => ("delay", Some(ms(delay))),
            FaultKind::Rate(bytes) => ("rate", Some(bytes.into())),
            FaultKind::Disk(delay) => ("disk", Some(ms(delay))),
            FaultKind::Clock(ms) => ("clock", Some(as_amount(ms))),
        };
        set.to_owned().put("set", to);
        amount.put("amount", to);
        if !fault.peers.is_empty() {
            fault.peers.put("peers", to);
        }
        if fault.direction != Direction::Both {
            fault.direction.put("direction", to);
        }
    }
}

fn amount(from: &mut JsonFieldReader<'_>, min: f64, max: f64) -> Result<f64, Failure> {
    let amount: f64 = from.require("amount")?;
    if (min..=max).contains(&amount) {
        return Ok(amount);
    }
    Err(from.invalid("amount", &format!("expected {min} to {max}, found {amount}")))
}

#[expect(clippy::cast_possible_truncation, reason = "it is rounded, and within bounds")]
fn round_to_i64(ms: f64) -> i64 {
    ms.round() as i64
}

#[expect(clippy::cast_precision_loss, reason = "a line takes no more than is exact")]
fn as_amount(ms: i64) -> f64 {
    ms as f64
}
