//! etcd's Hash and HashKV calls: a checksum of this member's own copy of the keys.

use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::scan::Scan;

use crate::api::keys::{self, ZERO};
use crate::api::{cluster, kv};
use crate::node::CallContext;
use crate::proto::{HashKvRequest, HashKvResponse, HashRequest, HashResponse};
use crate::status::Status;

/// The compaction revision that etcd reports for a store that was never compacted.
const NEVER_COMPACTED: i64 = -1;

/// The checksum's initial value. As in etcd, an empty store must not hash to 0, because JSON would
/// omit that field.
const INITIAL_HASH: u32 = 1;

pub(crate) async fn hash(context: CallContext, _: HashRequest) -> Result<HashResponse, Status> {
    let HashKvResponse { header, hash, .. } = hash_kv(context, HashKvRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

/// Computes the checksum of all keys and values at one revision, reading a page at a time.
pub(crate) async fn hash_kv(
    context: CallContext,
    HashKvRequest { revision }: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let mut scan = Scan::new(keys::span(ZERO, ZERO)?);
    scan.revision = u64::try_from(revision).ok().filter(|revision| *revision > 0);
    scan.read = Some(Read::Stale);
    scan.checksum = Some(INITIAL_HASH);
    let (mut page, latest) = kv::read_locally(&context, scan.clone()).await?;
    let hashed = page.revision.unwrap_or(latest);
    while let Some(rest) = scan.rest(&page) {
        (page, _) = kv::read_locally(&context, rest).await?;
    }
    let floor = cluster::node_status(&context).await?.raft.map(|raft| raft.floor);
    Ok(HashKvResponse {
        header: context.node.header(latest),
        hash: page.checksum.unwrap_or(INITIAL_HASH),
        compact_revision: floor
            .filter(|floor| *floor > 1)
            .map_or(NEVER_COMPACTED, u64::cast_signed),
        hash_revision: hashed.cast_signed(),
    })
}
