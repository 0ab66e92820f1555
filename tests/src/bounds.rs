//! Generates requests of all kinds with boundary sizes and numbers: zero, one, the maximum, and one
//! more where the type allows it.
//!
//! Both the simulator and the stress tests of real clusters use these requests. The operations come
//! from the protocol's own list, so none can be forgotten: one without a generator causes a panic.

mod accounts;
mod keys;
mod raft;
mod ranges;

use std::time::Duration;

use distdb_protocol::access::{Right, WHO_BYTES_MAX};
use distdb_protocol::identity::{InvitationId, NAME_BYTES_MAX, NodeId, NodeName};
use distdb_protocol::key::Key;
use distdb_protocol::modes::{Resolver, Rule};
use distdb_protocol::ops::Id;
use distdb_protocol::ops::access::{Allow, Disallow, Inquiry};
use distdb_protocol::ops::admin::{
    Cancel, Explain, ModeSet, OfMember, Recent, RemoveMember, Sync, TransferLeader, Watch,
};
use distdb_protocol::ops::agents::{AgentInvite, AgentRevoke};
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::keys::{Read, Selection};
use distdb_protocol::ops::placement::{Prune, Swap};
use distdb_protocol::ops::request::{Call, OPERATION_NAMES, OnceId, Request, RequestTag};
use distdb_protocol::ops::trust::{Invite, RotateKey, Withdraw};
use distdb_protocol::sizes::{KEY_BYTES_MAX, RAFT_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use distdb_protocol::value::Value;

use crate::sim::dice::Dice;

/// How long clients wait, at most.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Keys of a folder: few, so that requests meet.
const KEYS: usize = 6;

/// A generator of random requests whose sizes and numbers are at the protocol's limits.
#[derive(Debug)]
pub struct Bounds<'a> {
    /// The random generator that makes all choices.
    pub dice: &'a mut Dice,
    /// The prefixes of the generated keys.
    pub folders: &'a [&'a str],
    /// The node ids that may appear in a request's causal context.
    pub nodes: &'a [NodeId],
    /// A value size that is drawn often, besides the sizes at the limits.
    pub value_bytes: usize,
}

impl Bounds<'_> {
    /// Returns a call of a random operation, with a timeout and sometimes a request id or `once`
    /// id.
    pub fn call(&mut self) -> Call {
        // Half of all are those with the most in them.
        let op = match self.dice.below(4) {
            0 => "put",
            1 => self.dice.pick(&["txn", "transact"]),
            _ => self.dice.pick(OPERATION_NAMES),
        };
        let request = self.request(op);
        let is_write = request.is_write();
        let tag = (is_write && self.dice.chance(0.3)).then(|| RequestTag {
            client: format!("b{:031x}", self.dice.below(4)),
            seq: self.number(),
        });
        let id = "o".repeat(self.dice.pick(&[1, 255, 256]));
        let once = (is_write && tag.is_none() && self.dice.chance(0.2))
            .then(|| OnceId::new(format!("{}{id}", self.dice.below(9))[..id.len()].into()));
        let timeout = Some(self.dice.pick(&[Duration::ZERO, CLIENT_TIMEOUT / 10, CLIENT_TIMEOUT]));
        Call { timeout, tag, once: once.flatten(), ..Call::new(request) }
    }

    /// Returns a random request for the operation named `op`. Panics if `op` is unknown.
    pub fn request(&mut self, op: &str) -> Request {
        match op {
            "put" | "get" | "delete" | "list" | "incr" | "add" | "remove" | "conflicts"
            | "resolve" => self.of_keys(op),
            "txn" | "history" | "prefix_history" | "diff" | "compact" | "lock" | "unlock"
            | "elect" | "resign" | "leader" => self.of_raft(op),
            _ if op.starts_with("lease_") => self.of_raft(op),
            "scan" | "delete_range" | "transact" | "transact_fenced" | "watch_range"
            | "progress" | "member_urls" => self.of_ranges(op),
            "etcd_auth" | "etcd_auth_change" => self.of_accounts(op),
            "put_many" => self.put_many(),
            _ if op.starts_with("queue_") => self.of_queues(op),
            "watch" => Request::Watch(Watch {
                selection: self.selection(),
                from: self.maybe_number(),
                previous: self.dice.chance(0.7),
                progress: self.dice.chance(0.2).then_some(CLIENT_TIMEOUT / 10),
                events: None,
            }),
            "cancel" => Request::Cancel(Cancel { target: Id::Unsigned(self.number()) }),
            "wait" => match self.dice.below(3) {
                0 => Request::Wait(Condition::Revision(self.number())),
                1 => Request::Wait(Condition::Members(self.dice.below(9))),
                _ => Request::Wait(Condition::Key(self.key())),
            },
            _ => self.of_cluster(op),
        }
    }

    fn of_cluster(&mut self, op: &str) -> Request {
        match op {
            "agent_invite" => Request::AgentInvite(AgentInvite::new(longest_name())),
            "agent_revoke" => Request::AgentRevoke(AgentRevoke::new(longest_name())),
            "agents" => Request::Agents(Default::default()),
            "member_remove" | "member_promote" | "transfer_leader" | "member_prune"
            | "member_swap" | "leader_zone" | "member_seats" => self.of_voters(op),
            "mode_set" => Request::ModeSet(ModeSet {
                prefix: self.key().as_str().to_owned(),
                rule: self.dice.pick(&[Rule::Raft, Rule::Broadcast, Rule::Causal(Resolver::Set)]),
                dry_run: self.dice.chance(0.9),
            }),
            "member_invite" => {
                Request::MemberInvite(Invite { ttl_ms: self.number(), ..Invite::new() })
            }
            "member_withdraw" => {
                Request::MemberWithdraw(Withdraw::new(InvitationId(self.number())))
            }
            "member_rotate_key" => Request::MemberRotateKey(RotateKey::new()),
            "secrets" => Request::Secrets(Default::default()),
            "init" => Request::Init(Default::default()),
            "invitations" => Request::Invitations,
            "access_allow" => Request::AccessAllow(Allow {
                who: "w".repeat(WHO_BYTES_MAX),
                rights: vec![Right::Read],
                prefix: self.key().as_str().to_owned(),
                yes: true,
            }),
            "access_remove" => Request::AccessRemove(Disallow::new(self.member().member)),
            "access_check" => Request::AccessCheck(Inquiry::new(self.member().member, Right::Read)),
            "access_list" => Request::AccessList,
            "backup" => Request::Backup(Default::default()),
            "backup_more" => Request::BackupMore(Default::default()),
            "backup_done" => Request::BackupDone,
            "upgrade_finalize" => Request::UpgradeFinalize,
            "inspect" => Request::Inspect(Default::default()),
            "hello" => Request::Hello,
            "status" => Request::Status,
            "metrics" => Request::Metrics,
            "members" => Request::Members,
            "modes" => Request::Modes,
            "live" => Request::Live,
            "ready" => Request::Ready,
            "health" => Request::Health,
            "explain" => Request::Explain(Explain { key: Some(self.key()), purpose: None }),
            "sync" => Request::Sync(Sync { prefix: None, dry_run: self.dice.chance(0.5) }),
            "fault" => Request::Fault(None),
            "trace" => Request::Trace(Recent { last: None, limit: Some(self.dice.below(5_000)) }),
            other => panic!("nobody has said what is to be asked of `{other}`"),
        }
    }

    /// Members stay: the others would be a minority one day.
    fn of_voters(&mut self, op: &str) -> Request {
        match op {
            "member_remove" => {
                let OfMember { member, dry_run } = self.member();
                Request::MemberRemove(RemoveMember { member, dry_run, force: false })
            }
            "member_promote" => Request::MemberPromote(self.member()),
            "transfer_leader" => Request::TransferLeader(TransferLeader::new()),
            "member_prune" => {
                let mut prune = Prune::new();
                prune.down_for_ms = self.number();
                prune.dry_run = true;
                Request::MemberPrune(prune)
            }
            "member_swap" => Request::MemberSwap(Swap::new(self.member().member, "m".into())),
            "leader_zone" => Request::LeaderZone(Default::default()),
            "member_seats" => Request::MemberSeats(Default::default()),
            other => unreachable!("{other} is not about voters"),
        }
    }

    fn member(&mut self) -> OfMember {
        let member = "m".repeat(self.dice.pick(&[0, 1, 63, 64, VALUE_BYTES_MAX]));
        OfMember { member, dry_run: true }
    }

    /// A number, of a revision, say.
    fn number(&mut self) -> u64 {
        let near = self.dice.below(500) as u64;
        self.dice.pick(&[0, 1, near, near, near, (1 << 53) - 1, u64::MAX])
    }

    fn maybe_number(&mut self) -> Option<u64> {
        self.dice.chance(0.5).then(|| self.number())
    }

    fn read(&mut self) -> Option<Read> {
        self.dice.pick(&[None, Some(Read::Linearizable), Some(Read::Stale)])
    }

    /// A short one, or one as long as can be.
    fn key(&mut self) -> Key {
        let folder = self.dice.pick(self.folders);
        let number = self.dice.below(KEYS);
        let width = self.dice.pick(&[1, 1, 1, KEY_BYTES_MAX - folder.len()]);
        Key::try_from(format!("{folder}{number:0width$}").as_str()).expect("at most the longest")
    }

    fn selection(&mut self) -> Selection {
        if self.dice.chance(0.5) {
            Selection::Key(self.key())
        } else {
            Selection::Prefix(self.dice.pick(self.folders).to_owned())
        }
    }

    /// Text, or what takes a third more in a line.
    fn value(&mut self) -> Value {
        let some = self.value_bytes;
        let bytes = self.dice.pick(&[0, 1, some, some, VALUE_BYTES_MAX, RAFT_VALUE_BYTES_MAX]);
        let byte = self.dice.pick(b"v\xff\n");
        Value::try_from(vec![byte; bytes]).expect("at most the largest")
    }
}

fn longest_name() -> NodeName {
    "n".repeat(NAME_BYTES_MAX).parse().expect("a name")
}
