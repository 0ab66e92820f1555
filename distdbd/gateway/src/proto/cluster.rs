//! The messages of the services `etcdserverpb.Cluster` and `etcdserverpb.Maintenance`.

use bytes::Bytes;

use crate::proto::ResponseHeader;

enumerations! {
    AlarmAction { GET = 0, ACTIVATE = 1, DEACTIVATE = 2 }
    AlarmType { NONE = 0, NOSPACE = 1, CORRUPT = 2 }
}

messages! {
    Member {
        1 id as "ID": u64,
        2 name: String,
        3 peer_urls as "peerURLs": Vec<String>,
        4 client_urls as "clientURLs": Vec<String>,
        5 is_learner as "isLearner": bool,
    }

    MemberListRequest {
        1 linearizable: bool,
    }

    MemberListResponse {
        1 header: Option<ResponseHeader>,
        2 members: Vec<Member>,
    }

    StatusRequest {}

    StatusResponse {
        1 header: Option<ResponseHeader>,
        2 version: String,
        3 db_size as "dbSize": i64,
        4 leader: u64,
        5 raft_index as "raftIndex": u64,
        6 raft_term as "raftTerm": u64,
        7 raft_applied_index as "raftAppliedIndex": u64,
        8 errors: Vec<String>,
        9 db_size_in_use as "dbSizeInUse": i64,
        10 is_learner as "isLearner": bool,
        11 storage_version as "storageVersion": String,
        12 db_size_quota as "dbSizeQuota": i64,
        13 downgrade_info as "downgradeInfo": Option<DowngradeInfo>,
    }

    DowngradeInfo {
        1 enabled: bool,
        2 target_version as "targetVersion": String,
    }

    HashRequest {}

    HashResponse {
        1 header: Option<ResponseHeader>,
        2 hash: u32,
    }

    HashKvRequest {
        1 revision: i64,
    }

    HashKvResponse {
        1 header: Option<ResponseHeader>,
        2 hash: u32,
        3 compact_revision: i64,
        4 hash_revision: i64,
    }

    SnapshotRequest {}

    SnapshotResponse {
        1 header: Option<ResponseHeader>,
        2 remaining_bytes: u64,
        3 blob: Bytes,
        4 version: String,
    }

    AlarmRequest {
        1 action: AlarmAction,
        2 member_id as "memberID": u64,
        3 alarm: AlarmType,
    }

    AlarmMember {
        1 member_id as "memberID": u64,
        2 alarm: AlarmType,
    }

    AlarmResponse {
        1 header: Option<ResponseHeader>,
        2 alarms: Vec<AlarmMember>,
    }

    DefragmentRequest {}

    DefragmentResponse {
        1 header: Option<ResponseHeader>,
    }

    MoveLeaderRequest {
        1 target_id as "targetID": u64,
    }

    MoveLeaderResponse {
        1 header: Option<ResponseHeader>,
    }
}
