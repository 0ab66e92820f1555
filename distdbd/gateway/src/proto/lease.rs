//! The messages of the service `etcdserverpb.Lease`. Times are in seconds.

use bytes::Bytes;

use crate::proto::ResponseHeader;

messages! {
    LeaseGrantRequest {
        1 ttl as "TTL": i64,
        /// The id for the new lease; 0 lets the server choose one.
        2 id as "ID": i64,
    }

    LeaseGrantResponse {
        1 header: Option<ResponseHeader>,
        2 id as "ID": i64,
        3 ttl as "TTL": i64,
        4 error: String,
    }

    LeaseRevokeRequest {
        1 id as "ID": i64,
    }

    LeaseRevokeResponse {
        1 header: Option<ResponseHeader>,
    }

    LeaseKeepAliveRequest {
        1 id as "ID": i64,
    }

    LeaseKeepAliveResponse {
        1 header: Option<ResponseHeader>,
        2 id as "ID": i64,
        /// The lease's TTL after the renewal; 0 if the lease has expired or was revoked.
        3 ttl as "TTL": i64,
    }

    LeaseTimeToLiveRequest {
        1 id as "ID": i64,
        2 keys: bool,
    }

    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader>,
        2 id as "ID": i64,
        /// The lease's remaining time; -1 if the lease has expired or was revoked.
        3 ttl as "TTL": i64,
        4 granted_ttl as "grantedTTL": i64,
        5 keys: Vec<Bytes>,
    }

    LeaseLeasesRequest {}

    LeaseStatus {
        1 id as "ID": i64,
    }

    LeaseLeasesResponse {
        1 header: Option<ResponseHeader>,
        2 leases: Vec<LeaseStatus>,
    }
}
