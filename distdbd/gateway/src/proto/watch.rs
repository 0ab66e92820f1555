//! The messages of the service `etcdserverpb.Watch`.

use bytes::Bytes;

use crate::proto::{KeyValue, ResponseHeader};

enumerations! {
    FilterType { NOPUT = 0, NODELETE = 1 }
    EventType { PUT = 0, DELETE = 1 }
}

messages! {
    /// A client's message on a watch stream. Exactly one field is set.
    WatchRequest {
        1 create_request: Option<WatchCreateRequest>,
        2 cancel_request: Option<WatchCancelRequest>,
        3 progress_request: Option<WatchProgressRequest>,
    }

    WatchCreateRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 start_revision: i64,
        4 progress_notify: bool,
        5 filters: Vec<FilterType>,
        6 prev_kv: bool,
        /// The id for the new watch; 0 lets the server choose one.
        7 watch_id: i64,
        8 fragment: bool,
    }

    WatchCancelRequest {
        1 watch_id: i64,
    }

    WatchProgressRequest {}

    /// The server's message on a watch stream. One without events or flags is a progress
    /// notification.
    WatchResponse {
        1 header: Option<ResponseHeader>,
        2 watch_id: i64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: i64,
        6 cancel_reason: String,
        7 fragment: bool,
        11 events: Vec<Event>,
    }

    Event {
        1 kind as "type": EventType,
        2 kv: Option<KeyValue>,
        3 prev_kv: Option<KeyValue>,
    }
}
