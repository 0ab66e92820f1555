//! Parses lines as a released daemon writes them.

use common::modes::Mode;
use common::ops::failure::{Applied, ErrorCode};
use common::ops::reply::{Get, List, ReplyLine, Written};
use common::ops::watching::{EventKind, WatchLine};

pub fn released_lines_parse() {
    let line = r#"{"id":7,"ok":true,"header":{"node":"node1","mode":"raft","term":1,"revision":2},
        "result":{"revision":2}}"#;
    let put: ReplyLine<Written> = serde_json::from_str(line).expect("the answer to a put");
    assert_eq!((put.ok, put.header.mode), (true, Some(Mode::Raft)));
    assert_eq!(put.result.expect("a result").revision, 2);

    let line = r#"{"ok":true,"header":{"node":"node1"},"result":{"found":true,"key":"name",
        "value":"alice","create_revision":2,"mod_revision":3,"version":2}}"#;
    let get: ReplyLine<Get> = serde_json::from_str(line).expect("the answer to a get");
    let item = get.result.and_then(|get| get.item).expect("an item");
    assert_eq!((item.key.as_str(), item.mod_revision), ("name", 3));

    let line =
        r#"{"ok":true,"header":{"node":"node1"},"result":{"items":[],"count":0,"more":false}}"#;
    let list: ReplyLine<List> = serde_json::from_str(line).expect("the answer to a list");
    assert!(list.result.is_some_and(|list| list.items.is_empty() && !list.more));

    let line = r#"{"ok":false,"header":{"node":"node1"},
        "error":{"code":"condition_failed","applied":"no","message":"the key exists"}}"#;
    let refused: ReplyLine<Written> = serde_json::from_str(line).expect("a failure");
    let failure = refused.error.expect("an error");
    assert_eq!((failure.code, failure.applied), (ErrorCode::ConditionFailed, Some(Applied::No)));

    let line = r#"{"id":7,"events":[{"type":"delete","key":"name","revision":4}],"revision":4}"#;
    let Ok(WatchLine::Events { events, revision, .. }) = serde_json::from_str(line) else {
        panic!("not the events of a watch");
    };
    assert_eq!((events[0].kind, revision), (EventKind::Delete, 4));
}
