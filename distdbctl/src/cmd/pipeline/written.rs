//! Tracks the keys that have writes in flight.

use std::collections::BTreeSet;

use common::key::Key;

use crate::cmd::pipeline::Asked;

/// The keys of writes that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct Written {
    keys: BTreeSet<Key>,
    /// Whether a write to unknown keys is among them.
    is_open: bool,
}

impl Written {
    /// Whether the request may overwrite one of these writes.
    pub(super) fn overlaps(&self, asked: &Asked) -> bool {
        if !asked.may_change() || asked.adds() {
            return false;
        }
        match asked.key() {
            Some(key) => self.is_open || self.keys.contains(key),
            None => self.is_open || !self.keys.is_empty(),
        }
    }

    pub(super) fn add(&mut self, asked: &Asked) {
        if !asked.may_change() {
            return;
        }
        match asked.key() {
            Some(key) => drop(self.keys.insert(key.clone())),
            None => self.is_open = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use common::ops::request::Call;

    use super::*;

    /// A command is a line of the protocol that was understood.
    fn asked(line: &str) -> Asked {
        let line = line.as_bytes();
        match Call::parse(line) {
            Ok(call) => Asked::Command(Box::new(call)),
            Err(_) => Asked::Line { line: line.to_vec(), may_change: true },
        }
    }

    /// L8: a put that has not seen the put before it would stand beside it.
    #[test]
    fn what_replaces_what_is_being_written_overlaps_it() {
        let overlaps = |first: &str, second: &str| {
            let mut written = Written::default();
            written.add(&asked(first));
            written.overlaps(&asked(second))
        };
        let put = |key: &str| format!(r#"{{"op":"put","key":"{key}","value":"1"}}"#);
        let (put_a, put_b) = (&*put("a"), &*put("b"));
        let delete_a = r#"{"op":"delete","key":"a"}"#;
        let delete_b = r#"{"op":"delete","prefix":"b"}"#;
        let [add, remove] =
            ["add", "remove"].map(|op| format!(r#"{{"op":"{op}","key":"a","value":"x"}}"#));
        let (incr, get) = (r#"{"op":"incr","key":"a"}"#, r#"{"op":"get","key":"a"}"#);
        for (first, second) in [
            (put_a, put_a),
            (put_a, delete_a),
            (put_a, delete_b),
            (delete_b, put_a),
            (&*add, &*remove),
            ("{}", put_b),
        ] {
            assert!(overlaps(first, second), "{first}; {second}");
        }
        for (first, second) in
            [(put_a, put_b), (incr, incr), (&*add, &*add), (put_a, get), (get, put_a)]
        {
            assert!(!overlaps(first, second), "{first}; {second}");
        }
    }
}
