//! Parses the new results and events as a released daemon writes them.

use common::ops::range_watch::{Progressed, RangeEvent};
use common::ops::scan::RangeDeleted;
use common::ops::transaction::{StepDone, Transacted};
use serde_json::from_str;

pub fn released_lines_parse() {
    let text = r#"{"succeeded":true,"results":[{"op":"put"},{"op":"incr","value":1},
        {"op":"transact","succeeded":false,"results":[]},{"op":"delete_range","deleted":2},
        {"op":"scan","items":[],"count":3}],"revision":5}"#;
    let done: Transacted = from_str(text).expect("the result of a transaction");
    assert!(matches!(done.results.as_slice(), [
        StepDone::Put { previous: None },
        StepDone::Incr { value: 1 },
        StepDone::Transact { succeeded: false, results },
        StepDone::DeleteRange { deleted: 2, previous: None },
        StepDone::Scan(page),
    ] if results.is_empty() && page.count == Some(3)));

    let text = r#"{"deleted":1,"previous":{"items":[{"key":"b","value":"v","create_revision":3,
        "mod_revision":3,"version":1}],"count":1},"revision":6}"#;
    let deleted: RangeDeleted = from_str(text).expect("the result of a delete");
    assert_eq!(deleted.previous.expect("a page").items[0].key.as_str(), "b");

    let text = r#"{"type":"delete","key":"b","previous":"v","revision":6,
        "previous_meta":{"create_revision":3,"mod_revision":3,"version":1}}"#;
    let event: RangeEvent = from_str(text).expect("an event");
    assert_eq!(event.previous_item().expect("the old key").mod_revision, 3);

    let progress: Progressed = from_str(r#"{"revision":6,"latest":7,"fresh":true}"#).expect("JSON");
    assert_eq!((progress.revision, progress.latest, progress.fresh), (6, 7, true));
}
