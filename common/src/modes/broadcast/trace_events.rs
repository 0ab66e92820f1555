//! Events that a node emits only when tracing, so that its run can be checked against the TLA+
//! specification.

use distdb_protocol::identity::NodeId;

use crate::modes::broadcast::message::Heartbeat;
use crate::modes::broadcast::{BroadcastReplica, Effects};
use crate::observe::BroadcastEvent;

impl BroadcastReplica {
    pub(super) fn observe_heartbeat(&self, from: NodeId, beat: &Heartbeat, effects: &mut Effects) {
        let Heartbeat { number, clock, ready, mesh, .. } = *beat;
        effects.observe(BroadcastEvent::Hear { from, number, clock, ready, mesh });
    }

    pub(super) fn observe_state(&self, effects: &mut Effects) {
        let seen = self.links.heard().iter();
        effects.observe(BroadcastEvent::BroadcastState {
            clock: self.clock,
            number: self.number,
            ready: self.ready,
            keys: self.store.keys(),
            tombstones: self.store.tombstones(),
            donor: self.sync.donor(),
            members: self.roster.others.iter().map(|(id, _)| *id).collect(),
            linked: self.links.all().to_vec(),
            seen: seen.map(|(peer, heard)| (*peer, heard.incarnation, heard.number)).collect(),
        });
    }
}
