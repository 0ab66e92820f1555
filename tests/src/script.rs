//! Golden scripts: scenarios that step nodes by hand, one file each in `tests/scripts`.
//!
//! A script is a list of commands, and each `---` is followed by the nodes' expected output. `n1`,
//! `n2` and so on are hosts; a smaller number is a smaller node id. Nothing happens unless the
//! script causes it: a message stays in flight until it is delivered or dropped, and time stands
//! still until it is advanced. The checkers of [`crate::check`] verify every step.
//!
//! ```text
//! put n1 color blue
//! ---
//! n1: Write #1 put color@1.n1          what the node observed
//! n1 -> n2 n3: Write #1 color=blue@1.n1   what it sent, now in flight
//! n1 = ok, revision 1, sent to 2       what it answered
//! ```
//!
//! This example has the format of `tests/scripts/broadcast`. [`durable`] describes the format for
//! raft and causal mode.
//!
//! After an intended change of behaviour, regenerate the scripts with `UPDATE_GOLDENFILES=1 cargo
//! test -p tests --test all scripts::`, and review the diff.

pub mod durable;
mod harness;

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::{RemoveMember, Sync, Watch};
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::keys::{Range, Selection};
use distdb_protocol::ops::request::Request;
use distdb_protocol::value::Value;
use harness::BroadcastHarness;

/// A command in a script for broadcast mode.
#[derive(Debug, goldenscript::Command)]
pub enum Command {
    /// `cluster n1 n2 n3`: bootstraps the first node, joins the others, and waits until all are
    /// connected and ready.
    Cluster(Vec<String>),
    /// `bootstrap n1`: starts the first node of a new cluster.
    Bootstrap(String),
    /// `start n2`: starts a process. With an empty disk, the node has yet to join.
    Start(String),
    /// `crash n1`: ends the process. The messages that it has sent stay in flight.
    Crash(String),
    /// `wipe n1`: deletes the data directory of a node that is down.
    Wipe(String),
    /// `connect n1 n2`: performs the handshake, and notifies both nodes of the connection.
    Connect(String, String),
    /// `disconnect n1 n2`: breaks the connection, drops its messages in flight, and notifies both
    /// nodes.
    Disconnect(String, String),
    /// `deliver n1 n2 3`: delivers the oldest messages in flight from n1 to n2.
    Deliver {
        /// The sender.
        from: String,
        /// The receiver.
        to: String,
        /// The number of messages, or `all`. The default is one.
        count: Option<String>,
    },
    /// `drop n1 n2`: loses the oldest message in flight from n1 to n2.
    Drop(String, String),
    /// `copy n1 n2`: copies the oldest message in flight from n1 to n2, for `late` to deliver.
    Copy(String, String),
    /// `late n1 n2`: delivers the messages that `copy` has kept.
    Late(String, String),
    /// `settle`: delivers messages until none is in flight. The output omits the messages.
    Settle,
    /// `advance 300`: lets 300 ms pass, and fires the nodes' timers. No message is delivered.
    Advance(u64),
    /// `live 300`: lets 300 ms pass, and delivers every message at once.
    Live(u64),
    /// `put n1 key value`: writes a key at n1.
    Put(String, String, String),
    /// `delete n1 key` or `delete n1 prefix=a/`: deletes a key, or all keys with a prefix.
    Delete {
        /// The node that gets the request.
        node: String,
        /// The key to delete.
        key: Option<String>,
        /// The prefix of the keys to delete, if no key is given.
        #[arg(key)]
        prefix: Option<String>,
    },
    /// `get n1 key`: reads a key at n1.
    Get(String, String),
    /// `list n1` or `list n1 a/`: lists all keys at n1, or those with a prefix.
    List(String, Option<String>),
    /// `watch n1 prefix=a/`: begins a watch at n1.
    Watch {
        /// The node that gets the request.
        node: String,
        /// The prefix of the watched keys.
        #[arg(key)]
        prefix: Option<String>,
    },
    /// `wait n1 "key a"`: waits at n1 for a condition.
    Wait(String, String),
    /// `sync n1`: makes n1 fetch its peers' keys.
    Sync(String),
    /// `remove n1 n3`: asks n1 to remove the member n3.
    Remove(String, String),
    /// `status n1`: requests the status of n1.
    Status(String),
    /// `members n1`: shows the members that n1 knows, with their ids.
    Members(String),
    /// `fill n1 keys=30 bytes=20000`: writes many keys, and shows only their number and size.
    Fill {
        /// The node that gets the request.
        node: String,
        /// The number of keys.
        #[arg(key)]
        keys: usize,
        /// The size of each value, in bytes.
        #[arg(key)]
        bytes: usize,
    },
    /// `store n1`: shows all entries of n1, including tombstones.
    Store(String),
    /// `compare`: shows whether the stores of all running nodes are equal.
    Compare,
    /// `flight`: shows the messages in flight.
    Flight,
}

/// Runs one script for broadcast mode, with its own hosts and network.
#[derive(Debug, Default)]
pub struct Runner {
    harness: BroadcastHarness,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let harness = &mut self.harness;
        match command {
            Command::Cluster(nodes) => harness.cluster(nodes),
            Command::Bootstrap(node) => harness.bootstrap(node),
            Command::Start(node) => harness.start(node),
            Command::Crash(node) => harness.crash(node),
            Command::Wipe(node) => harness.wipe(node),
            Command::Connect(one, other) => harness.connect(one, other),
            Command::Disconnect(one, other) => harness.disconnect(one, other),
            Command::Deliver { from, to, count } => {
                let count = match count.as_deref() {
                    Some("all") => usize::MAX,
                    Some(digits) => digits.parse()?,
                    None => 1,
                };
                harness.deliver(from, to, count)
            }
            Command::Drop(from, to) => harness.drop_first(from, to),
            Command::Copy(from, to) => harness.copy_first(from, to),
            Command::Late(from, to) => harness.deliver_late(from, to),
            Command::Settle => harness.settle(),
            Command::Advance(millis) => harness.advance(Duration::from_millis(*millis)),
            Command::Live(millis) => harness.live(Duration::from_millis(*millis)),
            Command::Fill { node, keys, bytes } => harness.fill(node, *keys, *bytes),
            Command::Store(node) => harness.store(node),
            Command::Members(node) => harness.members(node),
            Command::Compare => harness.compare(),
            Command::Flight => Ok(harness.flight()),
            Command::Put(node, key, value) => {
                let key = Key::try_from(key.as_str())?;
                let value = Bytes::from(value.clone());
                harness.ask(node, Request::put(key, Value::try_from(value)?))
            }
            Command::Delete { node, key, prefix } => {
                let selection = match key {
                    Some(key) => Selection::Key(Key::try_from(key.as_str())?),
                    None => all_with(prefix.as_ref()),
                };
                harness.ask(node, Request::delete(selection))
            }
            Command::Get(node, key) => {
                let key = Key::try_from(key.as_str())?;
                harness.ask(node, Request::get(key, None))
            }
            Command::List(node, prefix) => {
                let prefix = prefix.clone().unwrap_or_default();
                harness.ask(node, Request::List(Range { prefix, ..Range::new() }))
            }
            Command::Watch { node, prefix } => harness.ask(node, watch(prefix.as_ref())),
            Command::Wait(node, condition) => {
                harness.ask(node, Request::Wait(condition.parse::<Condition>()?))
            }
            Command::Sync(node) => harness.ask(node, Request::Sync(Sync::new())),
            Command::Remove(node, member) => {
                harness.ask(node, Request::MemberRemove(RemoveMember::new(member.clone())))
            }
            Command::Status(node) => harness.ask(node, Request::Status),
        }
    }
}

fn all_with(prefix: Option<&String>) -> Selection {
    Selection::Prefix(prefix.cloned().unwrap_or_default())
}

fn watch(prefix: Option<&String>) -> Request {
    let selection = all_with(prefix);
    Request::Watch(Watch { previous: true, ..Watch::new(selection) })
}
