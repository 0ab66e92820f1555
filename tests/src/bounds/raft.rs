//! Generates requests at the size limits for operations that only raft mode supports.

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::keys::{Compact, Diff, History, Incr, PrefixHistory, Put, Range};
use distdb_protocol::ops::locks::{
    Claimant, Leader, LeaseGrant, LeaseList, LeaseShow, Lock, NamedLease, Sharing, Unlock,
};
use distdb_protocol::ops::queue::{ItemOutcome, QueueFinish, QueueKeys, QueuePush, QueueTake};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::txn::{TXN_OPS_MAX, Txn};

use super::Bounds;

/// Names of leases: some that are used again and again, and the last.
const LEASES: [u64; 5] = [0, 1, 2, 3, u64::MAX];

impl Bounds<'_> {
    pub(super) fn of_raft(&mut self, op: &str) -> Request {
        let name = self.key();
        let lease = self.lease();
        let read = self.read();
        let prefix = self.dice.pick(self.folders).to_owned();
        match op {
            "txn" => Request::Txn(self.txn()),
            "history" => {
                let limit = self.maybe_number();
                Request::History(History { limit, read, ..History::new(name) })
            }
            "prefix_history" => {
                let limit = self.maybe_number();
                Request::PrefixHistory(PrefixHistory { limit, read, ..PrefixHistory::new(prefix) })
            }
            "diff" => {
                let from = self.number();
                let limit = self.maybe_number();
                Request::Diff(Diff { prefix, limit, read, ..Diff::new(from) })
            }
            "compact" => Request::Compact(Compact::To(self.number())),
            "lease_grant" => {
                let ttl_ms = self.ttl_ms();
                let lease = self.dice.chance(0.6).then_some(lease);
                Request::LeaseGrant(LeaseGrant { ttl_ms, lease })
            }
            "lease_revoke" => Request::LeaseRevoke(NamedLease { lease }),
            "lease_keep_alive" => Request::LeaseKeepAlive(NamedLease { lease }),
            "lease_grant_unlogged" | "lease_keep_alive_unlogged" => {
                let logged = self.of_raft(op.trim_end_matches("_unlogged"));
                logged.to_unlogged().expect("it is a grant or a renewal")
            }
            "lease_show" => Request::LeaseShow(LeaseShow::new(lease)),
            "lease_list" => Request::LeaseList(LeaseList::new()),
            "lock" => Request::Lock(self.lock(name, lease)),
            "elect" => Request::Elect(self.lock(name, lease)),
            "unlock" => Request::Unlock(Unlock { name, by: self.claimant(lease) }),
            "resign" => Request::Resign(Unlock { name, by: self.claimant(lease) }),
            _ => Request::Leader(Leader { name, after: self.maybe_number(), read }),
        }
    }

    fn lock(&mut self, name: Key, lease: LeaseId) -> Lock {
        let [one, many] = [1, u32::MAX].map(Sharing::Slots);
        Lock {
            name,
            lease,
            sharing: self.dice.pick(&[Sharing::Exclusive, Sharing::Shared, one, many]),
            value: self.value(),
            no_wait: self.dice.chance(0.5),
        }
    }

    fn claimant(&mut self, lease: LeaseId) -> Claimant {
        let token = Claimant::Token(self.number());
        self.dice.pick(&[token, Claimant::Lease(lease)])
    }

    /// Few large operations, or as many as can be and one more.
    fn txn(&mut self) -> Txn {
        let most = TXN_OPS_MAX;
        let count = self.dice.pick(&[0, 1, 2, 3, 4, most, most + 1]);
        let is_large = count < 5;
        let then: Vec<_> = (0..count).map(|position| self.txn_op(position, is_large)).collect();
        let compares = if self.dice.chance(0.2) {
            vec![Compare {
                key: self.key(),
                relation: Relation::NotEqual,
                target: Target::Value(self.value()),
            }]
        } else {
            Vec::new()
        };
        Txn { compares, then, otherwise: Vec::new() }
    }

    fn txn_op(&mut self, position: usize, is_large: bool) -> Request {
        let key = self.key();
        let previous = self.dice.chance(0.5);
        match self.dice.below(8) {
            0 => Request::get(key, None),
            1 => Request::delete(self.selection()),
            2 => {
                let prefix = self.dice.pick(self.folders).to_owned();
                Request::List(Range { prefix, limit: self.maybe_number(), ..Range::new() })
            }
            3 => Request::Incr(Incr::new(key)),
            // A transaction stores a key once.
            _ => {
                let folder = self.dice.pick(self.folders);
                let key = format!("{folder}t{position}").as_str().try_into().expect("a short one");
                let value = if is_large {
                    self.value()
                } else {
                    vec![b'v'; 9].try_into().expect("a short one")
                };
                Request::Put(Put { previous, ..Put::new(key, value) })
            }
        }
    }

    pub(super) fn of_queues(&mut self, op: &str) -> Request {
        let name = "z".repeat(self.dice.pick(&[1, 1, 256]));
        let queue = QueueKeys::named(&name).expect("at most the longest");
        match op {
            "queue_push" => Request::QueuePush(QueuePush::new(queue, self.value())),
            "queue_take" => {
                let mut take = QueueTake::new(queue, self.ttl_ms());
                take.worker = self.value();
                take.least_tried = self.dice.chance(0.5);
                Request::QueueTake(take)
            }
            _ => {
                let outcomes = [ItemOutcome::Done, ItemOutcome::Returned, ItemOutcome::Failed];
                let outcome = self.dice.pick(&outcomes);
                let item = self.key().as_str().to_owned();
                let mut finish = QueueFinish::new(queue, item, self.lease(), self.number())
                    .with_outcome(outcome);
                finish.delay_ms = self.dice.chance(0.3).then(|| self.ttl_ms());
                Request::QueueFinish(finish)
            }
        }
    }

    pub(super) fn lease(&mut self) -> LeaseId {
        LeaseId(self.dice.pick(&LEASES))
    }

    pub(super) fn ttl_ms(&mut self) -> u64 {
        self.dice.pick(&[0, 1, 500, 60_000, u64::MAX])
    }
}
