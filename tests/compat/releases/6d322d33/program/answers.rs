//! Parses the new fields as a released daemon writes them.

use distdb_protocol::ops::agents::{AgentCounts, ListedAgent};
use distdb_protocol::ops::scan::Page;
use serde_json::from_str;

pub fn released_lines_parse() {
    let text = r#"{"name":"web1","role":"web","key":"k","seen_ms":1,"expires_ms":2,
        "connected":true,"member":"node1"}"#;
    let present: ListedAgent = from_str(text).expect("an agent");
    assert_eq!(present.connected, Some(true));
    assert_eq!(present.member, Some("node1".parse().expect("a name")));

    let text = r#"{"name":"web2","role":"web","key":"k","seen_ms":1,"expires_ms":3,
        "connected":false,"away_since_ms":2}"#;
    let absent: ListedAgent = from_str(text).expect("an agent");
    assert_eq!(absent.connected, Some(false));
    assert_eq!(absent.away_since_ms, Some(2_u64));

    let counts: AgentCounts = from_str(r#"{"connected":2,"away":1}"#).expect("counts");
    assert_eq!(counts.connected, 2_u64);
    assert_eq!(counts.away, 1_u64);

    let page: Page = from_str(r#"{"items":[],"count":0,"checksum":7}"#).expect("a page");
    assert_eq!(page.checksum, Some(7_u32));
}
