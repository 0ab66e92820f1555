//! Raft mode as its clients see it. [`crate::consensus::tests`] has the cluster, and its messages
//! are delivered by hand.

mod admission;
mod join_requests;
mod leases;
mod locks;
mod maintenance;
mod members;
mod permissions;
mod reads;
mod request_builders;
mod requests;
mod sessions;
mod sizes;
mod snapshots;
mod state_comparison;
mod unlogged_leases;
mod versions;
mod write_order;

use std::time::Duration;

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::{ModeSet, TransferLeader};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request, RequestTag};
use distdb_protocol::term::{EntryId, Index, Match, Term};
use distdb_protocol::value::Value;

use super::*;
use crate::config::Keeping;
use crate::consensus::configuration::Change;
use crate::consensus::log::{Entry, Payload};
use crate::consensus::message::{Append, Appended, Message as Consensus};
use crate::consensus::tests::{
    ELECTION, HEARTBEAT, MemoryDisk, TestCluster, TestMember, append, appended, name, voters_up_to,
};
use crate::node;
use crate::step::{Answer, Outbox, RequestId, Task};
use crate::storage::FreeSpace;

type Cluster = TestCluster<RaftMode>;

impl TestMember for RaftMode {
    fn restart(config: Config, records: Vec<Record>) -> Self {
        Self::recover(config, false, None, records).expect("records of one node")
    }

    fn consensus(&self) -> &Raft {
        self.raft()
    }

    fn to_frame(message: Message) -> node::Message {
        node::Message::Raft(message)
    }
}

impl Cluster {
    fn request(&mut self, node: u64, request: Request, seq: Option<u64>) -> RequestId {
        let tag = seq.map(|seq| RequestTag { client: "7".to_owned(), seq });
        self.call(node, Call { tag, ..Call::new(request) })
    }

    fn call(&mut self, node: u64, call: Call) -> RequestId {
        self.requests += 1;
        let id = RequestId { connection: 1, sequence: self.requests };
        self.step(node, Input::Request { id, call: call.into() });
        id
    }

    fn put(&mut self, node: u64, value: &str, seq: Option<u64>) -> RequestId {
        let value = Value::try_from(value.as_bytes().to_vec()).expect("short");
        self.request(node, Request::put(key(), value), seq)
    }

    fn get(&mut self, node: u64) -> RequestId {
        self.request(node, Request::get(key(), Some(Read::Linearizable)), None)
    }

    /// The answer to a request, if there was one.
    fn answer(&self, id: RequestId) -> Option<&Answer> {
        self.answers.iter().find(|(to, _)| *to == id).map(|(_, answer)| answer)
    }

    /// The revision of the item in the answer to a `get`; 0 without an item.
    fn revision_read(&self, id: RequestId) -> Option<u64> {
        let Answer::Reply(_, Ok(Reply::Get(get))) = self.answer(id)? else {
            panic!("it is no get that succeeded");
        };
        Some(get.item.as_ref().map_or(0, |item| item.mod_revision))
    }
}

fn key() -> Key {
    Key::try_from("k").expect("a key")
}
