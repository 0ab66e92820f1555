//! Draws the requests of raft clients for transactions, leases, locks and `once` ids.
//!
//! Amounts are transferred between the keys below `t/`, the keys below `o/` are incremented once,
//! and those below `e/` expire with leases. The locks are `k/0` and `k/1`. Operations without their
//! own checker are verified through the resulting states.

use std::time::Duration;

use distdb_protocol::identity::LeaseId;
use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::{Compare, Conditions, Relation, Target};
use distdb_protocol::ops::fences::Fences;
use distdb_protocol::ops::keys::{Compact, Diff, Get, History, Incr, Moment, PrefixHistory, Put};
use distdb_protocol::ops::locks::{
    Claimant, Leader, LeaseGrant, LeaseList, Lock, NamedLease, Sharing, Unlock,
};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Scan};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{Comparison, Step, Transaction};
use distdb_protocol::ops::txn::Txn;

use super::world::World;
use crate::check::raft::clients::ClientOperation;

/// The names of leases; all clients use them.
pub(super) const LEASES: usize = 4;

/// About how long they last.
const TTL: Duration = Duration::from_millis(600);

impl World {
    /// A request of the data model, and how to judge what comes of it.
    pub(super) fn draw_data(&mut self) -> (Request, Option<ClientOperation>) {
        match self.dice.below(14) {
            12 => (self.draw_sweep(), None),
            0..3 => self.draw_transfer(),
            3 => self.draw_swap(),
            4 => {
                let key = self.draw_key_below("o");
                (Request::Incr(Incr::new(key.clone())), Some(ClientOperation::Once { key }))
            }
            5 => (self.draw_claim(), Some(ClientOperation::Claim)),
            6 => (self.draw_unlock(), None),
            7..9 => (self.draw_lease(), None),
            9 => (self.draw_ending_put(), None),
            10 => (self.draw_compaction(), None),
            _ => {
                let look = self.draw_look();
                let is_judged = !matches!(look, Request::LeaseList(_) | Request::Leader(_));
                (look.clone(), is_judged.then_some(ClientOperation::Past(look)))
            }
        }
    }

    fn draw_transfer(&mut self) -> (Request, Option<ClientOperation>) {
        let from = self.dice.below(4);
        let to = (from + 1 + self.dice.below(3)) % 4;
        let [from, to] = [from, to].map(|n| key(&format!("t/{n}")));
        let amount = 1 + self.dice.below(9) as i64;
        let add = |key: &Key, delta| Request::Incr(Incr { delta, ..Incr::new(key.clone()) });
        let then = vec![add(&from, -amount), add(&to, amount)];
        (Request::Txn(Txn { then, ..Txn::new() }), Some(ClientOperation::Transfer { from, to }))
    }

    /// Moves an amount within a nested transaction, and removes a range in the same revision.
    fn draw_sweep(&mut self) -> Request {
        let start = self.draw_key_below("e");
        let end = self.draw_key_below("e");
        let span = Span::bounded("e/", Some(start.as_str()), Some(end.as_str()));
        let mut delete = DeleteRange::new(span.clone());
        delete.previous = true;
        if self.dice.chance(0.3) {
            return Request::DeleteRange(delete);
        }
        let add = |name, delta| Step::Incr(Incr { delta, ..Incr::new(key(name)) });
        let mut inner = Transaction::of([add("t/0", 1), Step::Scan(self.draw_scan("e"))]);
        inner.compares.push(Comparison::new(span, Relation::Greater, Target::Version(0)));
        inner.otherwise.push(add("t/1", 1));
        let steps = [add("t/2", -1), Step::DeleteRange(delete), Step::Transact(inner)];
        Request::Transact(Transaction::of(steps))
    }

    fn draw_scan(&mut self, folder: &str) -> Scan {
        let mut scan = Scan::new(Span::prefix(&format!("{folder}/")));
        scan.revision = self.dice.chance(0.3).then(|| self.dice.below(300) as u64);
        scan.descending = self.dice.chance(0.5);
        scan
    }

    fn draw_swap(&mut self) -> (Request, Option<ClientOperation>) {
        let key = self.draw_key_below("r");
        let value = self.draw_value();
        let held = self.judge.of_raft().and_then(|checks| checks.held(&key)).cloned();
        // Now and then it is gone by then, or was never there.
        let before = held.filter(|_| self.dice.chance(0.9));
        let target = before.clone().map_or(Target::Version(0), Target::Value);
        let txn = Txn {
            compares: vec![Compare { key: key.clone(), relation: Relation::Equal, target }],
            then: vec![Request::put(key.clone(), value.clone())],
            otherwise: vec![Request::get(key.clone(), None)],
        };
        (Request::Txn(txn), Some(ClientOperation::Swap { key, before, value }))
    }

    /// Draws the `fences` of any request; only writes of keys may check them. The token is that of a
    /// recent holder, so its lock may have passed on, or may do so between two attempts.
    pub(super) fn draw_fences(&mut self) -> Fences {
        if !self.dice.chance(0.2) {
            return Fences::default();
        }
        let age = self.dice.below(4);
        let token = self.judge.of_raft().and_then(|checks| checks.recent_token(age));
        let lease = self.dice.chance(0.2).then(|| self.draw_lease_name());
        Fences { token, lease }
    }

    fn draw_lease_name(&mut self) -> LeaseId {
        LeaseId(1 + self.dice.below(LEASES) as u64)
    }

    fn draw_lock_name(&mut self) -> Key {
        key(self.dice.pick(&["k/0", "k/1"]))
    }

    fn draw_claim(&mut self) -> Request {
        let exclusive = Sharing::Exclusive;
        Request::Lock(Lock {
            name: self.draw_lock_name(),
            lease: self.draw_lease_name(),
            sharing: self.dice.pick(&[exclusive, exclusive, Sharing::Shared, Sharing::Slots(2)]),
            value: self.draw_value(),
            no_wait: self.dice.chance(0.2),
        })
    }

    fn draw_unlock(&mut self) -> Request {
        let by = if self.dice.chance(0.7) {
            Claimant::Lease(self.draw_lease_name())
        } else {
            Claimant::Token(self.dice.below(200) as u64)
        };
        Request::Unlock(Unlock { name: self.draw_lock_name(), by })
    }

    fn draw_lease(&mut self) -> Request {
        let lease = self.draw_lease_name();
        let request = match self.dice.below(5) {
            0..2 => {
                let ttl_ms = self.draw_ms(TTL);
                Request::LeaseGrant(LeaseGrant { ttl_ms, lease: Some(lease) })
            }
            2 => Request::LeaseGrant(LeaseGrant::new(self.draw_ms(TTL))),
            3 => Request::LeaseKeepAlive(NamedLease { lease }),
            _ => Request::LeaseRevoke(NamedLease { lease }),
        };
        self.maybe_unlogged(request)
    }

    /// Makes half of all grants and renewals unlogged.
    pub(super) fn maybe_unlogged(&mut self, request: Request) -> Request {
        request.to_unlogged().filter(|_| self.dice.chance(0.5)).unwrap_or(request)
    }

    fn draw_ms(&mut self, about: Duration) -> u64 {
        u64::try_from(self.dice.about(about).as_millis()).expect("it is short").max(1)
    }

    fn draw_ending_put(&mut self) -> Request {
        let is_own = self.dice.chance(0.5);
        let ttl_ms = self.draw_ms(TTL);
        let conditions = Conditions {
            if_absent: self.dice.chance(0.2),
            fence: self.dice.chance(0.2).then(|| self.dice.below(200) as u64),
            ..Conditions::default()
        };
        Request::Put(Put {
            conditions,
            lease: (!is_own).then(|| self.draw_lease_name()),
            ttl_ms: is_own.then_some(ttl_ms),
            previous: self.dice.chance(0.5),
            ..Put::new(self.draw_key_below("e"), self.draw_value())
        })
    }

    fn draw_compaction(&mut self) -> Request {
        Request::Compact(if self.dice.chance(0.5) {
            Compact::To(self.dice.below(300) as u64)
        } else {
            Compact::Older(self.draw_ms(Duration::from_secs(1)))
        })
    }

    fn draw_look(&mut self) -> Request {
        let folder = self.dice.pick(&["e", "r"]);
        let key = self.draw_key_below(folder);
        match self.dice.below(7) {
            5.. => Request::Scan(self.draw_scan(folder)),
            0 => {
                let revision = self.dice.below(300) as u64;
                Request::Get(Get { at: Some(Moment::Revision(revision)), ..Get::new(key) })
            }
            1 if key.as_str().ends_with('1') => {
                let all = PrefixHistory::new(format!("{folder}/"));
                Request::PrefixHistory(PrefixHistory { limit: Some(5), ..all })
            }
            1 => Request::History(History::new(key)),
            2 => {
                let from = self.dice.below(300) as u64;
                let prefix = format!("{folder}/");
                Request::Diff(Diff { prefix, ..Diff::new(from) })
            }
            3 => Request::LeaseList(LeaseList::new()),
            _ => {
                let after = self.dice.chance(0.5).then(|| self.dice.below(100) as u64);
                Request::Leader(Leader { after, ..Leader::new(self.draw_lock_name()) })
            }
        }
    }
}

fn key(text: &str) -> Key {
    Key::try_from(text).expect("a short text")
}
