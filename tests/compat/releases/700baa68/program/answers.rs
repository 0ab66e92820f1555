//! Parses the new fields as a released daemon writes them.

use distdb_protocol::ops::status::{ClockSetBack, HistoryLimits};
use serde_json::from_str;

pub fn released_lines_parse() {
    let set_back: ClockSetBack = from_str(r#"{"revision":7,"by_ms":60000}"#).expect("a step");
    assert_eq!(set_back.revision, 7_u64);
    assert_eq!(set_back.by_ms, 60_000_u64);
    assert!(!set_back.to_string().is_empty());

    let limits: HistoryLimits = from_str(r#"{"events":10,"bytes":2048}"#).expect("limits");
    assert_eq!(limits.events, 10_u64);
    assert_eq!(limits.bytes, 2_048_u64);
}
