//! Finds out whether the nodes of this machine hold different states, for `status --all`.
//!
//! Nodes are compared only if they have applied the same part of the raft log, and report the same
//! clock in causal mode. If all keys are in raft mode, or the nodes belong to different clusters,
//! different state hashes then prove a difference. Otherwise the cause may be a write that is on
//! its way to a peer or to the disk, so the nodes are sampled again:
//!
//! - If their hashes are ever equal, there is no difference.
//! - If the hashes differ in the same bits in most samples, the difference is lasting.
//! - Otherwise writes are always in flight, and the nodes' own `health` check decides. In broadcast
//!   mode, that check compares consistent cuts of the copies.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use distdb_protocol::client::retry::modes_of;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{Health, Status};

use crate::connect::client::{self, Deadline};
use crate::flags::GlobalFlags;

/// How long `status --all` keeps comparing nodes whose state hashes differ, to rule out a write in
/// flight as the cause. A write reaches a healthy peer and its disk in much less time.
const SAMPLING_TIME: Duration = Duration::from_secs(2);
const SAMPLE_PAUSE: Duration = Duration::from_millis(20);

/// Describes a difference between the nodes' states, or returns `None` if none is found.
/// `sockets[i]` is the socket of the node with the status `found[i]`.
pub(super) fn difference(
    globals: &GlobalFlags,
    sockets: &[PathBuf],
    found: &[Status],
) -> Option<String> {
    let mut suspects = suspect_pairs(found);
    if let Some(pair) = suspects.iter().find(|pair| pair.is_proven(found)) {
        return Some(pair.describe(found));
    }
    let deadline = Deadline::after(SAMPLING_TIME);
    while !suspects.is_empty() && !deadline.remaining().is_zero() {
        thread::sleep(SAMPLE_PAUSE);
        let sample = client::call_each(globals, sockets, &Request::Status, globals.timeout);
        suspects.retain_mut(|pair| match (&sample[pair.first], &sample[pair.second]) {
            (Ok(first), Ok(second)) => pair.still_differs(first, second),
            _ => true,
        });
    }
    if let Some(pair) = suspects.iter().find(|pair| pair.is_lasting()) {
        return Some(pair.describe(found));
    }
    let nodes = suspects.iter().flat_map(|pair| [pair.first, pair.second]);
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_unstable();
    nodes.dedup();
    let sockets: Vec<_> = nodes.iter().map(|node| sockets[*node].clone()).collect();
    let answers = client::call_each::<Health>(globals, &sockets, &Request::Health, globals.timeout);
    let unhealthy = answers.into_iter().flatten().find(|health| !health.ok)?;
    Some(format!("the nodes' states could not be compared, and health fails: {}", unhealthy.reason))
}

/// Two nodes that may hold different data: their state hashes have differed each time that `status
/// --all` has compared them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SuspectPair {
    /// The indexes of the two nodes in the list of statuses.
    first: usize,
    second: usize,
    /// How often each difference between the two nodes' state hashes was seen. A difference is the
    /// XOR of the two hashes.
    ///
    /// Writes in flight give a new difference each time. So if one difference dominates, the nodes
    /// really hold different data.
    ///
    /// A real difference can recur even under load, because a state hash is the XOR of one hash per
    /// replication mode. The modes in which the nodes agree cancel out.
    samples_by_bits: BTreeMap<Option<u64>, u32>,
}

impl SuspectPair {
    /// Compares two nodes again, after their state hashes have differed. Returns whether the hashes
    /// in their fresh statuses differ too.
    ///
    /// If both nodes are at the same Raft index and causal clock, the XOR of the hashes is counted.
    /// `is_lasting` uses these counts to tell a real difference from writes in flight.
    pub(super) fn still_differs(&mut self, first: &Status, second: &Status) -> bool {
        if are_comparable(first, second) {
            *self.samples_by_bits.entry(differing_bits(first, second)).or_default() += 1;
        }
        first.state_hash != second.state_hash
    }

    pub(super) fn is_lasting(&self) -> bool {
        let samples: u32 = self.samples_by_bits.values().sum();
        self.samples_by_bits.values().any(|count| *count > 1 && count * 2 > samples)
    }

    /// Whether one mismatch of the two nodes' state hashes proves that their data differs, so that
    /// no further comparison is needed. That is so if the nodes are in different clusters. It is
    /// also so if all keys are in raft mode, where the same applied index must give the same state.
    fn is_proven(&self, found: &[Status]) -> bool {
        let first = &found[self.first];
        has_only_raft_keys(first) || first.cluster != found[self.second].cluster
    }

    pub(super) fn describe(&self, found: &[Status]) -> String {
        let first = &found[self.first];
        let second = &found[self.second];
        match first.applied_index {
            0 => "the nodes hold different states; if that lasts, run distdbctl health".to_owned(),
            index => {
                format!("{} and {} hold different states at index {index}", first.node, second.node)
            }
        }
    }
}

/// Returns the pairs of nodes with the same applied index and causal clock, but different state
/// hashes.
pub(super) fn suspect_pairs(found: &[Status]) -> Vec<SuspectPair> {
    let mut pairs = Vec::new();
    for (first, one) in found.iter().enumerate() {
        for (second, other) in found.iter().enumerate().skip(first + 1) {
            if are_comparable(one, other) && one.state_hash != other.state_hash {
                pairs.push(SuspectPair { first, second, samples_by_bits: BTreeMap::new() });
            }
        }
    }
    pairs
}

/// Whether two nodes report the same applied Raft index and the same causal clock, so that it makes
/// sense to compare their state hashes. A node without a Raft log always reports the index 0.
fn are_comparable(one: &Status, other: &Status) -> bool {
    let clock = |status: &Status| status.causal.as_ref().map(|causal| causal.clock.clone());
    one.applied_index == other.applied_index && clock(one) == clock(other)
}

fn differing_bits(one: &Status, other: &Status) -> Option<u64> {
    let hash = |status: &Status| u64::from_str_radix(&status.state_hash, 16).ok();
    Some(hash(one)? ^ hash(other)?)
}

fn has_only_raft_keys(status: &Status) -> bool {
    let modes = modes_of(status);
    modes.is_some_and(|modes| modes.rows().iter().all(|(_, rule)| rule.mode() == Mode::Raft))
}
