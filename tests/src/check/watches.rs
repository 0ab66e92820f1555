//! Watch without gaps: a client that applies a watch's events to the initial state has the node's
//! state after every commit. That detects missing, repeated and reordered events. A client that has
//! fallen behind later gets the current values of the keys, not the intermediate ones.
//!
//! Source: pitfall W3. Not in the specification: `Watch.tla` covers only raft mode.

use std::collections::BTreeMap;

use common::observe::Event;
use common::step::{Answer, Input, RequestId};
use common::watch::LIVE_BYTES_MAX;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::bytes::{TextBytes, join};
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::watching::{EventKind, WatchEvent, WatchLine};
use distdb_protocol::value::Value;

use super::{Batch, Check};

/// The watches of all nodes, each with what its client knows.
#[derive(Debug, Default)]
pub(super) struct WatchWithoutGap {
    watches: BTreeMap<(NodeId, RequestId), WatcherState>,
}

/// A client that follows keys.
#[derive(Debug)]
struct WatcherState {
    selection: Selection,
    wants_previous: bool,
    /// None until the commit in which the watch began is over: from where in it, nobody can tell.
    known: Option<BTreeMap<Key, Value>>,
    /// 0 until it was told too much at once. From then on keys may be told again, and this counts
    /// the commits since it held what the node holds.
    behind: u32,
}

/// For how many it may be.
const BEHIND_MAX: u32 = 100;

impl Check for WatchWithoutGap {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        for input in batch.inputs {
            self.note(batch.node, input);
        }
        let mut applied = AppliedWrites::of(batch);
        let mut told = BTreeMap::<RequestId, usize>::new();
        for (id, answer) in &batch.outbox.answers {
            let watch_key = (batch.node, *id);
            let begun = matches!(answer, Answer::Reply(_, Ok(Reply::Watch(_))));
            if answer.is_last() && !begun {
                self.watches.remove(&watch_key);
            } else if let Answer::Watch(WatchLine::Events { events, .. }) = answer
                && let Some(follower) = self.watches.get_mut(&watch_key)
            {
                let told = told.entry(*id).or_default();
                for event in events.iter() {
                    // Encoded it is longer.
                    if *told >= LIVE_BYTES_MAX / 2 {
                        follower.behind = follower.behind.max(1);
                    }
                    if follower.behind == 0 {
                        applied.advance(*id, event)?;
                    }
                    follower.follow(event)?;
                    let values = [&event.value, &event.previous].into_iter().flatten();
                    *told += values.map(TextBytes::byte_count).sum::<usize>();
                }
            }
        }
        let of_it = self.watches.iter_mut().filter(|((node, _), _)| *node == batch.node);
        for (_, follower) in of_it {
            follower.compare(batch)?;
        }
        Ok(())
    }

    fn on_crash(&mut self, node: NodeId) {
        self.watches.retain(|(owner, _), _| *owner != node);
    }
}

impl WatchWithoutGap {
    fn note(&mut self, node: NodeId, input: &common::node::Input) {
        if let Input::Request { id, call } = input
            && let Request::Watch(Watch { selection, previous, .. }) = &call.request
        {
            let follower = WatcherState {
                selection: selection.clone(),
                wants_previous: *previous,
                known: None,
                behind: 0,
            };
            self.watches.insert((node, *id), follower);
        } else if let Input::Abandoned(id) = input {
            self.watches.remove(&(node, *id));
        }
    }
}

impl WatcherState {
    fn follow(&mut self, event: &WatchEvent) -> Result<(), String> {
        let Some(known) = &mut self.known else {
            return Ok(());
        };
        let before = known.get(&event.key).cloned();
        let told = value_of(join(event.previous.clone(), event.previous_b64.clone()))?;
        if self.wants_previous && told != before && self.behind == 0 {
            return Err(format!("{} follows on what was never told", event.key));
        }
        let after = value_of(join(event.value.clone(), event.value_b64.clone()))?;
        if after == before && self.behind == 0 {
            return Err(format!("{} is told twice", event.key));
        }
        if (event.kind == EventKind::Put) != after.is_some() {
            return Err(format!("{} is {:?} with {after:?}", event.key, event.kind));
        }
        match after {
            Some(value) => known.insert(event.key.clone(), value),
            None => known.remove(&event.key),
        };
        Ok(())
    }

    fn compare(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        if self.known.is_some() && batch.changes.is_empty() && self.behind == 0 {
            return Ok(());
        }
        let all = batch.state.store().range("", None);
        let held = all.filter(|(key, ..)| self.selection.contains(key));
        let held: BTreeMap<_, _> =
            held.map(|(key, _, value)| (key.clone(), value.clone())).collect();
        let Some(known) = &self.known else {
            self.known = Some(held);
            return Ok(());
        };
        if *known == held {
            self.behind = self.behind.min(1);
            return Ok(());
        }
        if (1..BEHIND_MAX).contains(&self.behind) {
            self.behind += 1;
            return Ok(());
        }
        let told = known.keys();
        let there = held.keys();
        Err(format!("of {:?} was told {told:?}, there is {there:?}", self.selection))
    }
}

fn value_of<E: ToString>(joined: Result<Option<Value>, E>) -> Result<Option<Value>, String> {
    joined.map_err(|error| error.to_string())
}

/// What a commit applied, in order, and how far each watch has told it. A chunk of a sync applies
/// keys that no event names; then nothing is said of the order.
struct AppliedWrites<'a> {
    writes: Option<Vec<(&'a Key, u64)>>,
    told: BTreeMap<RequestId, usize>,
}

impl<'a> AppliedWrites<'a> {
    fn of(batch: &'a Batch<'_>) -> Self {
        let mut writes = Some(Vec::new());
        for event in batch.outbox.events() {
            if let Event::Write { key, version, .. }
            | Event::Deliver { key, version, won: true, .. } = event
            {
                if let Some(all) = &mut writes {
                    all.push((key, version.clock));
                }
            } else if let Event::MergeChunk { .. } = event {
                writes = None;
                break;
            }
        }
        Self { writes, told: BTreeMap::new() }
    }

    fn advance(&mut self, watch: RequestId, event: &WatchEvent) -> Result<(), String> {
        let Some(writes) = &self.writes else {
            return Ok(());
        };
        let told = self.told.entry(watch).or_default();
        let is_it = |(key, clock): &(&Key, u64)| (*key, *clock) == (&event.key, event.revision);
        match writes[*told..].iter().position(is_it) {
            Some(skipped) => {
                *told += skipped + 1;
                Ok(())
            }
            None => Err(format!("{}@{} is told out of order", event.key, event.revision)),
        }
    }
}
