//! Generates requests at the size limits for key ranges and nested transactions.

use distdb_protocol::ops::compare::{Relation, Target};
use distdb_protocol::ops::fenced::{FencedTransaction, KeyCount};
use distdb_protocol::ops::put_many::{PUTS_MAX, PlainPut, PutMany};
use distdb_protocol::ops::range_watch::{Progress, WatchRange};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::scan::{DeleteRange, Scan, Sort};
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::transaction::{
    Assign, Comparison, DEPTH_MAX, STEPS_MAX, Step, Transaction,
};
use distdb_protocol::ops::urls::{MemberUrls, URL_BYTES_MAX, URLS_MAX};

use super::Bounds;

impl Bounds<'_> {
    pub(super) fn of_ranges(&mut self, op: &str) -> Request {
        match op {
            "scan" => Request::Scan(self.scan()),
            "delete_range" => Request::DeleteRange(self.delete_range()),
            "transact" => Request::Transact(self.transaction()),
            "transact_fenced" => {
                let mut fenced = FencedTransaction::new(self.transaction());
                fenced.fence = self.maybe_number();
                fenced.counts.push(KeyCount::new(self.span(), self.number()));
                Request::TransactFenced(fenced)
            }
            "watch_range" => {
                let mut watch = WatchRange::new(self.span());
                watch.from = self.maybe_number();
                watch.previous = self.dice.chance(0.7);
                Request::WatchRange(watch)
            }
            "progress" => Request::Progress(Progress::new()),
            _ => {
                let url = format!("http://{}", "h".repeat(URL_BYTES_MAX - "http://".len()));
                let count = self.dice.pick(&[0, 1, URLS_MAX, URLS_MAX + 1]);
                Request::MemberUrls(MemberUrls::new(vec![url; count]))
            }
        }
    }

    /// Few large values, or as many puts as can be and one more.
    pub(super) fn put_many(&mut self) -> Request {
        let count = self.dice.pick(&[0, 1, 2, 3, PUTS_MAX, PUTS_MAX + 1]);
        let put = |_| {
            PlainPut::new(self.key(), if count < 4 { self.value() } else { Default::default() })
        };
        Request::PutMany(PutMany::new((0..count).map(put).collect()))
    }

    /// Draws a span that stays within one folder.
    fn span(&mut self) -> Span {
        if self.dice.chance(0.6) {
            return self.selection().into();
        }
        let folder = self.dice.pick(self.folders);
        let start = self.key();
        let end = self.key();
        Span::bounded(folder, Some(start.as_str()), Some(end.as_str()))
    }

    fn scan(&mut self) -> Scan {
        let mut scan = Scan::new(self.span());
        scan.sort = self.dice.pick(&[Sort::Key, Sort::Mod, Sort::Value]);
        scan.limit = self.number();
        scan.descending = self.dice.chance(0.3);
        scan.revision = self.dice.chance(0.2).then(|| self.number());
        scan.after = self.dice.chance(0.2).then(|| self.key());
        scan
    }

    fn delete_range(&mut self) -> DeleteRange {
        let mut delete = DeleteRange::new(self.span());
        delete.previous = self.dice.chance(0.7);
        delete
    }

    /// Few large steps at any depth, or as many as can be and one more.
    fn transaction(&mut self) -> Transaction {
        let count = self.dice.pick(&[0, 1, 2, 3, 4, STEPS_MAX, STEPS_MAX + 1]);
        let mut transaction = Transaction::of((0..count).map(|_| self.step(count < 5)));
        for _ in 1..self.dice.pick(&[1, 1, 2, DEPTH_MAX]) {
            transaction = Transaction::of([Step::Transact(transaction)]);
        }
        let span = self.span();
        let target = Target::Mod(self.number());
        transaction.compares.push(Comparison::new(span, Relation::NotEqual, target));
        transaction
    }

    fn step(&mut self, is_large: bool) -> Step {
        match self.dice.below(4) {
            0 => Step::Scan(self.scan()),
            1 => Step::DeleteRange(self.delete_range()),
            _ => {
                let mut put = Assign::new(self.key());
                put.value = Some(if is_large { self.value() } else { Default::default() });
                put.previous = self.dice.chance(0.5);
                Step::Put(put)
            }
        }
    }
}
