//! A scenario at the end of a run in broadcast mode: a member restarts while it is cut off from all
//! others, and overwrites keys that it wrote before. It is scripted, because the random partitions
//! are too short for a node to become ready alone.

use common::modes::broadcast::FOUND_PATIENCE;
use distdb_protocol::key::Key;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use distdb_store::check::Violation;

use super::world::World;

impl World {
    /// Checks that the put and the delete after the restart win on all members.
    pub(super) fn judge_offline_restart(&mut self) -> Result<(), Violation> {
        let [_, .., site] = self.our_indices()[..] else { return Ok(()) };
        let replaced = Key::try_from("replaced").expect("a short text");
        let deleted = Key::try_from("deleted").expect("a short text");
        self.request_once(site, &put(&deleted, "doomed"))?;
        self.request_once(site, &put(&replaced, "old"))?;
        self.converge_unasked()?;
        self.restart_offline(site)?;
        self.request_once(site, &put(&replaced, "new"))?;
        self.request_once(site, &Request::delete(Selection::Key(deleted.clone())))?;
        self.reunite();
        self.become_whole()?;
        self.converge_unasked()?;
        let store = self.machines[site].host.node().expect("it has restarted").store();
        let value_of = |key| store.live(key).map(|(_, value)| value.as_bytes());
        if value_of(&replaced) == Some(b"new") && value_of(&deleted).is_none() {
            return Ok(());
        }
        let what = format!("{:?} and {:?}", store.entry(&replaced), store.entry(&deleted));
        Err(Violation { property: "a restart undoes no later write", what })
    }

    /// Cuts all links of a machine, restarts its node, and waits until that node is ready.
    fn restart_offline(&mut self, site: usize) -> Result<(), Violation> {
        for other in self.others(site) {
            self.network.block(site, other);
            self.network.block(other, site);
        }
        self.crash(site, false);
        self.start(site)?;
        let until = self.now + self.profile.pace.election_timeout * (FOUND_PATIENCE + 2);
        self.run(until, |_| false).map(drop)
    }
}

fn put(key: &Key, text: &str) -> Request {
    let value = Value::try_from(text.as_bytes().to_vec()).expect("a short value");
    Request::put(key.clone(), value)
}
