use std::time::Duration;

use distdb_protocol::client::watch::Watches;
use distdb_protocol::client::{Machine, Output, Policy};
use distdb_protocol::ops::admin::Watch;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::request::Request;
use distdb_protocol::time::Time;
use serde_json::{Value, json};

use super::*;

#[test]
fn a_transaction_that_one_watch_has_delivered_waits_for_the_other() {
    let mut client = WatchingClient::at_revision(4);
    client.receive(&put(0, 5, "a", "5"));
    client.receive(&put(0, 6, "a", "6"));
    client.receive(&put(1, 5, "b", "5"));
    assert_eq!(client.values_at(5), "a=5 b=5");
    client.receive(&put(1, 6, "b", "6"));
    assert_eq!(client.values_at(6), "a=6 b=6");
}

#[test]
fn a_lagging_watch_does_not_undo_a_later_change() {
    let mut client = WatchingClient::at_revision(4);
    client.receive(&put(0, 5, "a", "5"));
    let expiry = json!({ "type": "expire", "key": "a", "revision": 6 });
    client.receive(&json!({ "id": 0, "events": [expiry], "revision": 6 }));
    client.receive(&put(1, 5, "a", "5"));
    assert_eq!(client.values_at(6), "");
}

#[test]
fn changes_from_before_the_read_are_not_applied() {
    let mut client = WatchingClient::at_revision(4);
    client.copy.revision = Some(7);
    client.log.on_read(Some(7));
    client.receive(&put(0, 5, "a", "5"));
    assert_eq!(client.values_at(5), "");
    assert_eq!(client.copy.revision, Some(7));
}

#[test]
fn a_copy_from_before_the_watches_is_not_continued() {
    let client = WatchingClient::at_revision(4);
    assert!(client.log.continues(4));
    assert!(!client.log.continues(3));
}

#[test]
fn a_change_in_another_mode_needs_a_read() {
    let mut client = WatchingClient::at_revision(4);
    let mut line = put(0, 1, "a", "1");
    line["mode"] = json!("causal");
    client.receive(&line);
    assert!(!client.log.continues(4));
}

#[test]
fn too_many_changes_are_dropped_and_need_a_read() {
    let mut client = WatchingClient::at_revision(4);
    let value = "v".repeat(BYTES_MAX / 16);
    for revision in 5..21 {
        assert!(client.log.continues(4));
        client.receive(&put(0, revision, "a", &value));
    }
    assert!(!client.log.continues(4));
    assert_eq!(client.log.bytes, 0);
    assert!(client.log.continues(20));
}

/// A client with two watches, whose copy of the keys starts empty.
struct WatchingClient {
    watches: Watches,
    log: ChangeLog,
    copy: KeyCopy,
}

const NOW: Time = Time(Duration::ZERO);

impl WatchingClient {
    fn at_revision(revision: u64) -> Self {
        let request = Request::Watch(Watch::new(Selection::Prefix(String::new())));
        let mut watches = Watches::new(NOW, vec![request; 2], Policy::new(Duration::ZERO, 0));
        watches.on_idle(NOW).unwrap();
        let copy = KeyCopy { revision: Some(revision), ..KeyCopy::default() };
        let mut client = Self { watches, log: ChangeLog::default(), copy };
        for id in 0..2 {
            let begun = json!({ "from": revision + 1 });
            let header = json!({ "node": "n" });
            client.receive(&json!({ "id": id, "ok": true, "header": header, "result": begun }));
        }
        assert!(!client.log.continues(revision));
        client.log.on_read(None);
        client
    }

    fn receive(&mut self, line: &Value) {
        self.watches.on_line(NOW, line.to_string().as_bytes()).unwrap();
        while let Some(output) = self.watches.output() {
            if let Output::Event(event) = output {
                self.log.on_event(&event);
            }
        }
    }

    fn values_at(&mut self, reached: u64) -> String {
        assert!(self.log.continues(self.copy.revision.unwrap()));
        self.log.apply(&mut self.copy, reached);
        let values = self.copy.values.iter();
        let pairs = values.map(|(key, value)| format!("{key}={}", value.escape_ascii()));
        Vec::from_iter(pairs).join(" ")
    }
}

fn put(watch: u64, revision: u64, key: &str, value: &str) -> Value {
    let event = json!({ "type": "put", "key": key, "value": value, "revision": revision });
    json!({ "id": watch, "events": [event], "revision": revision })
}
