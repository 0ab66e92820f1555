//! etcd's Hash and HashKV calls: a checksum of this member's own copy of the keys.

use crate::api::keys::{self, ZERO};
use crate::api::version::EtcdVersion;
use crate::api::{cluster, kv};
use crate::node::CallContext;
use crate::proto::{HashKvRequest, HashKvResponse, HashRequest, HashResponse};
use crate::proto::{Message, RangeRequest};
use crate::status::Status;

/// The compaction revision of a store that was never compacted.
const NEVER: i64 = -1;

pub(crate) async fn hash(context: CallContext, _: HashRequest) -> Result<HashResponse, Status> {
    let HashKvResponse { header, hash, .. } = hash_kv(context, HashKvRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

/// Hashes the pairs at one revision, a page at a time.
pub(crate) async fn hash_kv(
    context: CallContext,
    HashKvRequest { revision }: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let all = RangeRequest { key: ZERO.into(), range_end: ZERO.into(), ..RangeRequest::default() };
    let mut rest = RangeRequest { revision, serializable: true, ..all };
    let (mut page, latest) = kv::first_page(&context, &rest).await?;
    if revision <= 0 {
        rest.revision = latest.cast_signed();
    }
    // As in etcd, the hash of an empty store is not 0, which JSON would omit.
    let mut hasher = crc32fast::Hasher::new_with_initial(1);
    let mut encoded = Vec::new();
    loop {
        let pairs: Vec<_> = page.items.into_iter().map(keys::pair).collect();
        for pair in &pairs {
            encoded.clear();
            pair.encode_length_delimited(&mut encoded).expect("a vector grows");
            hasher.update(&encoded);
        }
        let Some(last) = pairs.last().filter(|_| page.cut) else { break };
        rest.key = [&last.key, ZERO].concat().into();
        (page, _) = kv::first_page(&context, &rest).await?;
    }
    let floor = cluster::node_status(&context).await?.raft.map(|raft| raft.floor);
    let is_3_6 = EtcdVersion::of(context.node.cluster_version()) == EtcdVersion::V3_6;
    Ok(HashKvResponse {
        header: context.node.header(latest),
        hash: hasher.finalize(),
        compact_revision: floor.filter(|floor| *floor > 1).map_or(NEVER, u64::cast_signed),
        hash_revision: if is_3_6 { rest.revision } else { 0 },
    })
}
