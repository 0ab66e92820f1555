//! Counts the bytes of a repair in broadcast mode. At the end of a run, one member misses one small
//! write, and no pair may exchange more than [`PAIR_BYTES_MAX`] until the copies are equal again.

use std::collections::BTreeMap;

use common::node::Message;
use common::step::Envelope;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;

use super::world::World;

/// What one missed small write may cost a pair of members, in both directions and with heartbeats.
const PAIR_BYTES_MAX: usize = 64_000;

/// The bytes that each pair of nodes has exchanged, with the smaller id first.
#[derive(Debug, Default)]
pub(super) struct PairTraffic(BTreeMap<(NodeId, NodeId), usize>);

impl PairTraffic {
    pub(super) fn count(&mut self, from: NodeId, envelope: &Envelope<Message>) {
        let bytes = postcard::to_stdvec(&envelope.message).expect("it has no unsized part").len();
        for to in envelope.to.as_slice() {
            *self.0.entry((from.min(*to), from.max(*to))).or_default() += bytes;
        }
    }
}

impl World {
    /// Breaks one link, writes a key that the other end misses, and checks what the repair costs.
    pub(super) fn judge_repair_cost(&mut self) -> Result<(), Violation> {
        let [writer, absent, ..] = self.our_indices()[..] else { return Ok(()) };
        self.traffic = Some(PairTraffic::default());
        self.hang_up(writer, self.machines[absent].host.id());
        let key = Key::try_from("missed").expect("a short text");
        let value = Value::try_from(b"missed".to_vec()).expect("a short value");
        self.request_once(writer, &Request::put(key, value))?;
        self.converge_unasked()?;
        let PairTraffic(pairs) = self.traffic.take().expect("it was set above");
        for ((one, other), bytes) in pairs {
            if bytes > PAIR_BYTES_MAX {
                let one = self.names.of(one);
                let other = self.names.of(other);
                let what = format!("one missed write has cost {one} and {other} {bytes} bytes");
                return Err(Violation { property: "a repair costs what was missed", what });
            }
        }
        Ok(())
    }
}
