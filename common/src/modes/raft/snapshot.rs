//! Raft snapshots. A snapshot replaces the beginning of the log by the state and the membership
//! that result from it.

use std::io::Read;

use distdb_protocol::modes::Mode;
use distdb_protocol::term::{EntryId, NUMBER_MAX};
use distdb_store::kv::state::State;
use distdb_store::kv::state::part::{self, Assembly};
use serde::{Deserialize, Serialize};

use crate::consensus::configuration::Configuration;
use crate::storage::snapshot::{self, Content, Kind, SnapshotError};

/// The replicated state and the membership after one log entry (Raft §7). Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// The last log entry that the snapshot covers.
    pub last: EntryId,
    /// The cluster's members as of the entry `last`.
    pub configuration: Configuration,
    /// Keys, leases, locks, modes and everything else that the log determines.
    pub state: State,
}

impl Snapshot {
    /// Splits a snapshot into the part that Raft needs and the state. Without a snapshot, returns
    /// an empty state with the default `mode`.
    pub(super) fn split(
        snapshot: Option<Self>,
        mode: Mode,
    ) -> (Option<(EntryId, Configuration)>, State) {
        match snapshot {
            Some(Self { last, configuration, state }) => (Some((last, configuration)), state),
            None => (None, State::new(mode)),
        }
    }
}

/// The first item in a snapshot file, before the parts of the state.
#[derive(Debug, Serialize, Deserialize)]
struct RaftSnapshotHead {
    last: EntryId,
    configuration: Configuration,
    state: part::Head,
}

impl Content for Snapshot {
    const KIND: Kind = Kind::Raft;

    fn mark(&self) -> u64 {
        self.last.index.0
    }

    fn frames(&self) -> impl Iterator<Item = Vec<u8>> {
        let configuration = self.configuration.clone();
        let state = self.state.head();
        snapshot::frames(
            RaftSnapshotHead { last: self.last, configuration, state },
            self.state.parts(),
        )
    }

    fn read(input: &mut impl Read) -> Result<Self, SnapshotError> {
        let mut assembly = Assembly::default();
        let head: RaftSnapshotHead = snapshot::read(input, |part| assembly.add(part))?;
        let state = assembly
            .finish(&head.state)
            .ok_or(SnapshotError::Damaged("its parts are inconsistent"))?;
        let EntryId { term, index } = head.last;
        if [term.0, index.0, state.revision].iter().any(|number| *number >= NUMBER_MAX) {
            return Err(SnapshotError::Damaged("its term, index or revision is out of range"));
        }
        Ok(Self { last: head.last, configuration: head.configuration, state })
    }
}

#[cfg(test)]
mod tests {
    use distdb_protocol::identity::NodeId;
    use distdb_protocol::key::Key;
    use distdb_protocol::term::Index;
    use distdb_store::kv::state::part::Part;
    use distdb_store::kv::store::Writing;

    use super::*;

    /// R25: a snapshot's index must leave room for later entries.
    #[test]
    fn r25_a_snapshot_that_goes_too_far_is_damage() {
        let read = |index| {
            let last = EntryId { index: Index(index), ..EntryId::default() };
            let state = State::new(Mode::Raft);
            let snapshot = Snapshot { last, configuration: Configuration::default(), state };
            let bytes: Vec<u8> = snapshot.frames().flatten().collect();
            Snapshot::read(&mut bytes.as_slice())
        };
        assert!(read(NUMBER_MAX - 1).is_ok());
        assert!(matches!(read(NUMBER_MAX), Err(SnapshotError::Damaged(_))));
    }

    /// Snapshots come from other nodes, and must be checked.
    #[test]
    fn a_key_that_comes_twice_is_damage() {
        let key = Key::try_from("key").expect("a key");
        let mut state = State::new(Mode::Raft);
        state.store.put(&key, Writing { value: b"value", lease: None, revision: 1 });
        let last = EntryId::default();
        let name = "n1".parse().expect("a name");
        let configuration = Configuration::alone(NodeId(1), name, Default::default());
        let read = |times| {
            let configuration = configuration.clone();
            let head = state.head();
            let key = || state.parts().filter(|part| matches!(part, Part::Key(..)));
            let parts = state.parts().chain((1..times).flat_map(|_| key()));
            let frames =
                snapshot::frames(RaftSnapshotHead { last, configuration, state: head }, parts);
            Snapshot::read(&mut frames.flatten().collect::<Vec<u8>>().as_slice())
        };
        assert!(read(1).is_ok());
        assert!(matches!(read(2), Err(SnapshotError::Damaged(_))));
    }
}
