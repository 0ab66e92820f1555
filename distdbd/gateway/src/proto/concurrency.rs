//! The messages of the services `v3lockpb.Lock` and `v3electionpb.Election`.

use bytes::Bytes;

use crate::proto::{KeyValue, ResponseHeader};

messages! {
    LockRequest {
        1 name: Bytes,
        2 lease: i64,
    }

    LockResponse {
        1 header: Option<ResponseHeader>,
        2 key: Bytes,
    }

    UnlockRequest {
        1 key: Bytes,
    }

    UnlockResponse {
        1 header: Option<ResponseHeader>,
    }

    CampaignRequest {
        1 name: Bytes,
        2 lease: i64,
        3 value: Bytes,
    }

    CampaignResponse {
        1 header: Option<ResponseHeader>,
        2 leader: Option<LeaderKey>,
    }

    LeaderKey {
        1 name: Bytes,
        2 key: Bytes,
        /// The revision that created the key.
        3 rev: i64,
        4 lease: i64,
    }

    LeaderRequest {
        1 name: Bytes,
    }

    LeaderResponse {
        1 header: Option<ResponseHeader>,
        2 kv: Option<KeyValue>,
    }

    ResignRequest {
        1 leader: Option<LeaderKey>,
    }

    ResignResponse {
        1 header: Option<ResponseHeader>,
    }

    ProclaimRequest {
        1 leader: Option<LeaderKey>,
        2 value: Bytes,
    }

    ProclaimResponse {
        1 header: Option<ResponseHeader>,
    }
}
