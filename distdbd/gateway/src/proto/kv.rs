//! The messages of the service `etcdserverpb.KV`.

use bytes::Bytes;

use crate::proto::KeyValueList;

enumerations! {
    SortOrder { NONE = 0, ASCEND = 1, DESCEND = 2 }
    SortTarget { KEY = 0, VERSION = 1, CREATE = 2, MOD = 3, VALUE = 4 }
    CompareResult { EQUAL = 0, GREATER = 1, LESS = 2, NOT_EQUAL = 3 }
    CompareTarget { VERSION = 0, CREATE = 1, MOD = 2, VALUE = 3, LEASE = 4 }
}

messages! {
    /// The header of a response: the cluster and member that answered, the revision and the Raft
    /// term.
    ResponseHeader {
        1 cluster_id: u64,
        2 member_id: u64,
        3 revision: i64,
        4 raft_term: u64,
    }

    KeyValue {
        1 key: Bytes,
        2 create_revision: i64,
        3 mod_revision: i64,
        4 version: i64,
        5 value: Bytes,
        6 lease: i64,
    }

    RangeRequest {
        1 key: Bytes,
        /// The exclusive end of the range. Empty means only `key`; a zero byte means all keys from
        /// `key` on.
        2 range_end: Bytes,
        3 limit: i64,
        4 revision: i64,
        5 sort_order: SortOrder,
        6 sort_target: SortTarget,
        7 serializable: bool,
        8 keys_only: bool,
        9 count_only: bool,
        10 min_mod_revision: i64,
        11 max_mod_revision: i64,
        12 min_create_revision: i64,
        13 max_create_revision: i64,
    }

    RangeResponse {
        1 header: Option<ResponseHeader>,
        2 kvs: KeyValueList<2>,
        3 more: bool,
        /// The number of keys in the whole range, before the limit and the filters are applied.
        4 count: i64,
    }

    /// One chunk of the answer to a range request.
    RangeStreamResponse {
        1 range_response: Option<RangeResponse>,
    }

    PutRequest {
        1 key: Bytes,
        2 value: Bytes,
        3 lease: i64,
        4 prev_kv: bool,
        5 ignore_value: bool,
        6 ignore_lease: bool,
    }

    PutResponse {
        1 header: Option<ResponseHeader>,
        2 prev_kv: Option<KeyValue>,
    }

    DeleteRangeRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 prev_kv: bool,
    }

    DeleteRangeResponse {
        1 header: Option<ResponseHeader>,
        2 deleted: i64,
        3 prev_kvs: KeyValueList<3>,
    }

    /// One operation of a transaction. Exactly one field is set.
    RequestOp {
        1 request_range: Option<Box<RangeRequest>>,
        2 request_put: Option<Box<PutRequest>>,
        3 request_delete_range: Option<Box<DeleteRangeRequest>>,
        4 request_txn: Option<Box<TxnRequest>>,
    }

    /// The result of one operation of a transaction. Exactly one field is set.
    ResponseOp {
        1 response_range: Option<Box<RangeResponse>>,
        2 response_put: Option<Box<PutResponse>>,
        3 response_delete_range: Option<Box<DeleteRangeResponse>>,
        4 response_txn: Option<Box<TxnResponse>>,
    }

    /// A condition of a transaction. `target` selects which of the optional fields is the operand.
    Compare {
        1 result: CompareResult,
        2 target: CompareTarget,
        3 key: Bytes,
        4 version: Option<i64>,
        5 create_revision: Option<i64>,
        6 mod_revision: Option<i64>,
        7 value: Option<Bytes>,
        8 lease: Option<i64>,
        64 range_end: Bytes,
    }

    TxnRequest {
        1 compare: Vec<Compare>,
        2 success: Vec<RequestOp>,
        3 failure: Vec<RequestOp>,
    }

    TxnResponse {
        1 header: Option<ResponseHeader>,
        2 succeeded: bool,
        3 responses: Vec<ResponseOp>,
    }

    CompactionRequest {
        1 revision: i64,
        2 physical: bool,
    }

    CompactionResponse {
        1 header: Option<ResponseHeader>,
    }
}
