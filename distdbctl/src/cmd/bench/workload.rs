//! Generates the requests of a benchmark cheaply: one line is serialized once, and only the digits
//! of the key are rewritten for each request.

use distdb_protocol::key::Key;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys::{Put, Range, Selection};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::value::Value;

use crate::cmd::bench::flags::{BenchArgs, BenchOperation};

/// The most keys that one request of `--op list` reads.
const LIST_ITEMS: u64 = 100;

/// The most keys that one request of `--op range` reads.
const RANGE_ITEMS: u64 = 1_000;

/// The minimum number of digits in a key.
const DIGITS_MIN: usize = 6;

/// Generates the request lines of one phase of a benchmark.
#[derive(Debug)]
pub(super) struct BenchWorkload {
    /// One serialized request, with its newline. Every request is a copy of it with another key.
    line: Vec<u8>,
    /// The offset in `line` at which the key's digits begin.
    digits_at: usize,
    digits: usize,
    keys: u32,
    order: BenchKeyOrder,
}

/// The order in which a workload visits the keys.
#[derive(Debug)]
enum BenchKeyOrder {
    /// Visits every key exactly once, in ascending order. Holds the number of the next key.
    Each(u32),
    /// Random keys, without end. Holds the state of the random number generator, xorshift64* (Vigna
    /// 2016), which must not be zero.
    Random(u64),
}

impl BenchWorkload {
    /// Returns a workload that writes every key once.
    pub(super) fn fill(bench: &BenchArgs) -> Self {
        Self::new(bench, BenchKeyOrder::Each(1), |key| request(BenchOperation::Put, bench, key))
    }

    /// Returns a workload that deletes every key once.
    pub(super) fn clear(bench: &BenchArgs) -> Self {
        Self::new(bench, BenchKeyOrder::Each(1), |key| Request::delete(Selection::Key(key)))
    }

    /// Returns the measured workload: `--op` on random keys. The seed is fixed, so every run uses
    /// the same keys in the same order.
    pub(super) fn random(bench: &BenchArgs) -> Self {
        let order = BenchKeyOrder::Random(0x9e37_79b9_7f4a_7c15);
        Self::new(bench, order, |key| request(bench.op, bench, key))
    }

    fn new(bench: &BenchArgs, order: BenchKeyOrder, request: impl FnOnce(Key) -> Request) -> Self {
        let digits = bench.keys.to_string().len().max(DIGITS_MIN);
        let name = format!("{}{}", bench.key_prefix, "0".repeat(digits));
        let key = Key::try_from(name.as_str()).expect("the command line bounds the prefix");
        let line = Call::new(request(key)).to_line();
        let quoted = serde_json::to_string(&name).expect("text serializes");
        let found = memchr::memmem::find(&line, quoted.as_bytes());
        // Locate the number at the end of the key, just before its closing quote. Each request
        // overwrites these digits.
        let digits_at = found.expect("the key is in the line") + quoted.len() - 1 - digits;
        Self { line, digits_at, digits, keys: bench.keys, order }
    }

    /// Returns the serialized request that each client copies. [`Self::next`] then changes the key
    /// in the copy for each request.
    pub(super) fn template(&self) -> &[u8] {
        &self.line
    }

    /// Turns `line`, a copy of the template, into the next request by rewriting the key's digits.
    /// Returns `false` if the workload has no more requests.
    pub(super) fn next(&mut self, line: &mut [u8]) -> bool {
        let Some(mut key) = self.next_key() else { return false };
        for digit in line[self.digits_at..][..self.digits].iter_mut().rev() {
            *digit = b"0123456789"[(key % 10) as usize];
            key /= 10;
        }
        true
    }

    fn next_key(&mut self) -> Option<u32> {
        match &mut self.order {
            BenchKeyOrder::Each(next) => {
                let key = *next;
                *next += 1;
                (key <= self.keys).then_some(key)
            }
            BenchKeyOrder::Random(state) => {
                *state ^= *state >> 12;
                *state ^= *state << 25;
                *state ^= *state >> 27;
                let random = state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32;
                let below = (random * u64::from(self.keys)) >> 32;
                Some(u32::try_from(below).expect("it is below the number of keys") + 1)
            }
        }
    }
}

/// Builds the benchmark's request for `key`, or for the range that begins at `key`.
fn request(op: BenchOperation, bench: &BenchArgs, key: Key) -> Request {
    let read = bench.freshness.read();
    match op {
        BenchOperation::Put | BenchOperation::Watch => {
            Request::Put(Put { acks: bench.acks, ..Put::new(key, value(bench)) })
        }
        // The compare-and-swap always succeeds: the benchmark's setup has stored this value in
        // every key, and each put writes the same value again.
        BenchOperation::Cas => {
            let if_value = Some(value(bench));
            let conditions = Conditions { if_value, ..Conditions::default() };
            Request::Put(Put { conditions, ..Put::new(key, value(bench)) })
        }
        BenchOperation::Get => Request::get(key, read),
        BenchOperation::List | BenchOperation::Range => {
            let items = if op == BenchOperation::List { LIST_ITEMS } else { RANGE_ITEMS };
            let start = Some(key.to_string());
            let limit = Some(items);
            let prefix = bench.key_prefix.clone();
            Request::List(Range { prefix, start, limit, read, ..Range::default() })
        }
    }
}

fn value(bench: &BenchArgs) -> Value {
    let bytes: Vec<u8> = (b'a'..=b'z').cycle().take(bench.value_size).collect();
    Value::try_from(bytes).expect("the command line bounds the size")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use distdb_protocol::ops::acks::Acks;

    use super::*;
    use crate::flags::FreshnessFlags;

    fn bench(op: BenchOperation, keys: u32) -> BenchArgs {
        let duration = Duration::from_secs(1);
        let key_prefix = "bench/".to_owned();
        BenchArgs {
            op,
            clients: 1,
            duration,
            value_size: 5,
            keys,
            key_prefix,
            acks: Acks::default(),
            watchers: 1,
            connections: 1,
            keep: false,
            freshness: FreshnessFlags::default(),
        }
    }

    fn lines(mut load: BenchWorkload, count: usize) -> Vec<String> {
        let mut line = load.template().to_vec();
        let mut next = || load.next(&mut line).then(|| String::from_utf8(line.clone()).unwrap());
        std::iter::from_fn(&mut next).take(count).collect()
    }

    #[test]
    fn the_keys_are_filled_in_order() {
        let lines = lines(BenchWorkload::fill(&bench(BenchOperation::Get, 2)), 10);
        let put = |key| format!("{{\"op\":\"put\",\"key\":\"{key}\",\"value\":\"abcde\"}}\n");
        assert_eq!(lines, [put("bench/000001"), put("bench/000002")]);
    }

    #[test]
    fn a_random_key_is_one_of_those_that_were_filled() {
        for op in [BenchOperation::Put, BenchOperation::Get, BenchOperation::List] {
            for line in lines(BenchWorkload::random(&bench(op, 3)), 100) {
                let known = ["bench/000001", "bench/000002", "bench/000003"];
                assert!(known.iter().any(|key| line.contains(key)), "{line}");
                assert!(Call::parse(line.trim_end().as_bytes()).is_ok(), "{line}");
            }
        }
    }

    /// The digits must be rewritten at the right offset even if the prefix needs escapes in JSON.
    #[test]
    fn keys_begin_with_any_prefix() {
        let bench = BenchArgs {
            key_prefix: r#"a"\000000ä/"#.to_owned(),
            acks: Acks::Majority,
            ..bench(BenchOperation::Put, 9)
        };
        for line in lines(BenchWorkload::random(&bench), 20) {
            let call = Call::parse(line.trim_end().as_bytes()).unwrap();
            let Request::Put(Put { key, acks, .. }) = call.request else { panic!("{line}") };
            let number = key.as_str().strip_prefix(&bench.key_prefix).unwrap();
            assert_eq!((number.len(), acks), (6, Acks::Majority));
            assert!((1..=9).contains(&number.parse::<u32>().unwrap()), "{line}");
        }
    }

    #[test]
    fn a_million_keys_have_seven_digits() {
        let load = BenchWorkload::random(&bench(BenchOperation::Get, 1_000_000));
        assert!(String::from_utf8_lossy(load.template()).contains("\"bench/0000000\""));
    }
}
