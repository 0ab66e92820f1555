//! Reads the keys and leases of a running etcd into a backup.

use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use distdb_protocol::access::Actor;
use distdb_protocol::identity::{ClusterId, LeaseId};
use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::time::millis;
use distdb_protocol::value::Value;
use distdb_store::backup::builder::{Builder, Entry, Item, Source};
use indicatif::{ProgressBar, ProgressStyle};
use nix::unistd::User;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::proto::{
    KeyValue, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse,
};

/// The target size of each page of keys that is read from etcd. Large pages keep the number of
/// requests low, which matters because etcd counts all remaining keys of the range on every
/// request.
///
/// `PAGE_KEYS` is the minimum and maximum number of keys per page.
const PAGE_BYTES: usize = 16 * 1024 * 1024;
const PAGE_KEYS: (usize, usize) = (16, 10_000);

/// How many leases are fetched from etcd concurrently.
const LEASES_AT_ONCE: usize = 64;

/// The longest lease TTL that distdb allows, in seconds.
const TTL_MAX: i64 = 366 * 24 * 3_600;

/// The most keys or leases that a migration lists one by one, when it reports keys that can't be
/// stored or leases that were shortened.
const NAMED_MAX: usize = 1_000;

/// In messages, a longer key is truncated to this many bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// The keys and leases that were read from etcd at one revision, with the figures to report.
pub(super) struct EtcdContents {
    pub(super) builder: Builder,
    pub(super) revision: i64,
    /// etcd's current revision when the copy was finished. If it exceeds `revision`, etcd has
    /// received writes that the copy lacks.
    pub(super) latest: i64,
    pub(super) keys: usize,
    pub(super) leases: usize,
    /// The id and TTL of each lease that was shortened, because its TTL exceeds distdb's limit.
    pub(super) shortened: Vec<(i64, i64)>,
    pub(super) refused: UnmigratableKeys,
}

/// The keys of etcd that distdb can't store, with a line of explanation for each of the first
/// `NAMED_MAX`.
#[derive(Default)]
pub(super) struct UnmigratableKeys {
    lines: Vec<String>,
    count: usize,
}

impl UnmigratableKeys {
    fn add(&mut self, key: &[u8], why: &anyhow::Error) {
        self.count += 1;
        if self.lines.len() < NAMED_MAX {
            let (shown, rest) = key.split_at(key.len().min(SHOWN_BYTES_MAX));
            let dots = if rest.is_empty() { "" } else { "..." };
            self.lines.push(format!("\"{}\"{dots}: {why}", shown.escape_ascii()));
        }
    }

    /// Prints the keys that can't be stored to stderr, and fails if there are any.
    pub(super) fn report(&self) -> Result<()> {
        for line in &self.lines {
            eprintln!("{line}");
        }
        let Self { count, lines } = self;
        let which = if *count > lines.len() { "; the first are above" } else { ", listed above" };
        ensure!(
            *count == 0,
            "distdb can't hold {count} of etcd's keys{which}. Nothing was written; delete or rename \
             them, and run this again"
        );
        Ok(())
    }
}

pub(super) async fn copy(client: &Client, lease_owner: &str) -> Result<EtcdContents> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let count = RangeRequest { count_only: true, ..all.clone() };
    let RangeResponse { header, count, .. } = client.unary("KV/Range", &count).await?;
    let header = header.context("the answer has no header")?;
    let unix_ms = millis(SystemTime::now().duration_since(UNIX_EPOCH)?);
    let mut source =
        Source::new(ClusterId(header.cluster_id), "etcd".parse()?, Mode::Raft, unix_ms);
    let uid =
        User::from_name(lease_owner).ok().flatten().map_or(u32::MAX, |user| user.uid.as_raw());
    source.lease_owner = Some(Actor::new(uid, lease_owner, &source.node));
    source.revision = header.revision.try_into()?;
    let builder = Builder::new(source);
    let revision = header.revision;
    let mut copy = EtcdContents {
        builder,
        revision,
        latest: revision,
        keys: 0,
        leases: 0,
        shortened: Vec::new(),
        refused: UnmigratableKeys::default(),
    };
    let listed: LeaseLeasesResponse =
        client.unary("Lease/LeaseLeases", &LeaseLeasesRequest {}).await?;
    let mut leases = listed.leases.iter().map(|lease| lease.id).collect();
    copy.add_keys(client, RangeRequest { revision, ..all }, count.try_into()?, &mut leases).await?;
    if copy.refused.count == 0 {
        copy.add_leases(client, leases).await?;
    }
    let probe = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    let after: RangeResponse = client.unary("KV/Range", &probe).await?;
    copy.latest = after.header.map_or(revision, |header| header.revision);
    Ok(copy)
}

impl EtcdContents {
    async fn add_keys(
        &mut self,
        client: &Client,
        mut range: RangeRequest,
        count: usize,
        leases: &mut BTreeSet<i64>,
    ) -> Result<()> {
        let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} keys, {eta} left")?;
        let progress = ProgressBar::new(count as u64).with_style(style);
        let mut limit = PAGE_KEYS.0;
        loop {
            range.limit = limit.try_into()?;
            let RangeResponse { kvs, more, .. } = client.unary("KV/Range", &range).await?;
            let kvs: Vec<_> = kvs.iter().collect();
            let longest = kvs.iter().map(|kv| kv.key.len() + kv.value.len()).max().unwrap_or(0);
            limit = (PAGE_BYTES / longest.max(1)).min(limit * 4).clamp(PAGE_KEYS.0, PAGE_KEYS.1);
            for kv in &kvs {
                leases.extend(Some(kv.lease).filter(|id| *id != 0));
                match entry(kv) {
                    Ok(entry) => self.builder.add(Item::Value(entry)),
                    Err(why) => self.refused.add(&kv.key, &why),
                }
            }
            self.keys += kvs.len();
            progress.set_position(self.keys as u64);
            let Some(last) = kvs.last().filter(|_| more) else { break };
            range.key = Bytes::from([&last.key[..], b"\0"].concat());
        }
        progress.finish_and_clear();
        ensure!(self.keys == count, "etcd counted {count} keys, but sent {}", self.keys);
        Ok(())
    }

    async fn add_leases(&mut self, client: &Client, ids: BTreeSet<i64>) -> Result<()> {
        self.leases = ids.len();
        for ids in Vec::from_iter(ids).chunks(LEASES_AT_ONCE) {
            let fetch_ttl = |id: &i64| time_to_live(client.clone(), *id);
            for found in ids.iter().map(fetch_ttl).collect::<JoinSet<_>>().join_all().await {
                let found = found?;
                if found.granted_ttl > TTL_MAX {
                    self.shortened.push((found.id, found.granted_ttl));
                }
                self.builder.add(lease(&found));
            }
        }
        Ok(())
    }
}

fn entry(kv: &KeyValue) -> Result<Entry> {
    let value = Value::try_from(kv.value.clone())?;
    let mut entry = Entry::new(Key::from_bytes(&kv.key)?, value, kv.mod_revision.try_into()?);
    entry.create_revision = kv.create_revision.try_into()?;
    entry.version = kv.version.try_into()?;
    entry.lease = LeaseId(kv.lease.cast_unsigned()).or_none();
    Ok(entry)
}

async fn time_to_live(client: Client, id: i64) -> Result<LeaseTimeToLiveResponse> {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    Ok(LeaseTimeToLiveResponse { id, ..client.unary("Lease/LeaseTimeToLive", &request).await? })
}

pub(super) fn report_shortened(leases: &[(i64, i64)]) {
    for (id, ttl) in leases.iter().take(NAMED_MAX) {
        eprintln!(
            "distdb-etcd: warning: lease {id:016x} is shortened from {ttl} s to one year, the \
             longest in distdb; renew it in time, or put its keys again without a lease"
        );
    }
    if leases.len() > NAMED_MAX {
        eprintln!("distdb-etcd: warning: {} leases are shortened in all", leases.len());
    }
}

/// Converts an etcd lease to a lease in the distdb backup. The lease keeps its remaining time, plus
/// one second, because etcd rounds that time down. If the lease has expired during the migration,
/// it gets one second, and so expires right after the restore.
fn lease(found: &LeaseTimeToLiveResponse) -> Item {
    let ms = |seconds: i64| seconds.clamp(1, TTL_MAX).cast_unsigned() * 1_000;
    let ttl_ms = ms(found.granted_ttl);
    let remaining_ms = ms(found.ttl.saturating_add(1));
    let id = LeaseId(found.id.cast_unsigned());
    Item::Lease { id, ttl_ms, remaining_ms: remaining_ms.min(ttl_ms) }
}
