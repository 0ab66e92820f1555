//! Sends the same random gRPC requests to a new etcd and to the gateway of a new node, and stops at
//! the first difference: `compare ETCD_URL GATEWAY_URL SEED COUNT`. `make compare-etcd` runs it.

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

mod accounts;
mod requests;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use distdb_etcd::client::{Client, EtcdCallError, TlsFiles};
use distdb_etcd::proto::*;
use serde_json::{Value, json};

use crate::requests::RequestGenerator;

/// The number of requests in a round. The watches that are open during a round are compared at its
/// end.
const REQUESTS_PER_ROUND: usize = 2_000;

/// How many watches are open during a round, and how many replay its history afterwards.
const WATCHES: usize = 8;

struct ComparedServers {
    servers: [Client; 2],
    generator: RequestGenerator,
    /// The clients of the user root; `None` while authentication is disabled.
    root: Option<accounts::RootUserClients>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [etcd, gateway, seed, count] = words.as_slice() else {
        bail!("usage: compare ETCD_URL GATEWAY_URL SEED COUNT");
    };
    let files = TlsFiles::default();
    let count = count.parse::<usize>()?;
    let servers = [Client::connect(etcd, &files).await?, Client::connect(gateway, &files).await?];
    let mut pair =
        ComparedServers { servers, root: None, generator: RequestGenerator::new(seed.parse()?) };
    for done in (0..count).step_by(REQUESTS_PER_ROUND) {
        let round = pair.round(REQUESTS_PER_ROUND.min(count - done)).await;
        round.with_context(|| format!("seed {seed}, after at least {done} requests"))?;
    }
    println!("{count} gRPC requests from seed {seed} were answered alike");
    Ok(())
}

impl ComparedServers {
    async fn round(&mut self, count: usize) -> Result<()> {
        self.generator.begin_round();
        let live: Vec<_> = (0..WATCHES).map(|_| self.generator.watch(false)).collect();
        let [etcd, gateway] = &self.servers;
        let streams = tokio::try_join!(
            ComparedWatchStream::open(etcd, &live),
            ComparedWatchStream::open(gateway, &live)
        )?;
        self.steps_with_users(count / 2).await?;
        for _ in count / 2..count {
            match self.generator.below(20) {
                0 => self.compare_auth_call().await?,
                _ => self.step().await?,
            }
        }
        let revision = self.generator.revision;
        let [etcd, gateway] = &self.servers;
        let (theirs, ours) =
            tokio::try_join!(streams.0.finish(revision), streams.1.finish(revision))?;
        assert_alike(&live, &theirs, &ours)?;
        let past: Vec<_> = (0..WATCHES).map(|_| self.generator.watch(true)).collect();
        let replay =
            async |server| ComparedWatchStream::open(server, &past).await?.finish(revision).await;
        let (theirs, ours) = tokio::try_join!(replay(etcd), replay(gateway))?;
        assert_alike(&past, &theirs, &ours)
    }

    async fn step(&mut self) -> Result<()> {
        let generator = &mut self.generator;
        macro_rules! compare_call {
            ($method:literal, $request:expr, $response:ty) => {{
                let request = $request;
                self.compare_call::<$response>($method, &request).await.map(drop)
            }};
        }
        match generator.below(100) {
            0..30 => compare_call!("KV/Range", generator.range(), RangeResponse),
            30..55 => compare_call!("KV/Put", generator.put(), PutResponse),
            55..62 => compare_call!("KV/DeleteRange", generator.delete(), DeleteRangeResponse),
            62..90 => compare_call!("KV/Txn", generator.txn(), TxnResponse),
            90..93 => compare_call!("Lease/LeaseGrant", generator.grant(), LeaseGrantResponse),
            93 => compare_call!(
                "Lease/LeaseRevoke",
                LeaseRevokeRequest { id: generator.lease() },
                LeaseRevokeResponse
            ),
            94 => compare_call!(
                "Lease/LeaseKeepAlive",
                LeaseKeepAliveRequest { id: generator.lease() },
                LeaseKeepAliveResponse
            ),
            95..98 => compare_call!(
                "Lease/LeaseTimeToLive",
                generator.time_to_live(),
                LeaseTimeToLiveResponse
            ),
            98 => compare_call!("Lease/LeaseLeases", LeaseLeasesRequest {}, LeaseLeasesResponse),
            _ => {
                let request = generator.compaction();
                if self.compare_call::<CompactionResponse>("KV/Compact", &request).await? {
                    self.generator.compaction_revision = request.revision;
                }
                Ok(())
            }
        }
    }

    /// Sends a request to both servers, and fails if their answers differ. Returns whether both
    /// accepted the request.
    async fn compare_call<R: Message + Json + Default>(
        &mut self,
        method: &str,
        request: &(impl Message + Json),
    ) -> Result<bool> {
        let call = async |server: &Client| match server.unary::<R>(method, request).await {
            Ok(response) => Ok(comparable(json_of(&response))),
            Err(error) => error
                .downcast()
                .map(|refusal: EtcdCallError| json!([refusal.code, refusal.message])),
        };
        let root = self.root.as_ref().filter(|root| root.must_send(method, request));
        let [etcd, gateway] = root.map_or(&self.servers, |root| &root.servers);
        let (theirs, ours) = tokio::try_join!(call(etcd), call(gateway))?;
        let is_alike = theirs == ours || may_have_two_faults(method, [&theirs, &ours]);
        ensure!(is_alike, "{method} {}\netcd:   {theirs}\ndistdb: {ours}", json_of(request));
        let revision = theirs["header"]["revision"].as_str().and_then(|text| text.parse().ok());
        self.generator.revision = revision.unwrap_or(0).max(self.generator.revision);
        Ok(theirs.is_object())
    }
}

/// A watch stream on one server, with the responses that each watch has delivered, by watch id.
struct ComparedWatchStream {
    call: distdb_etcd::client::InFlightEtcdCall,
    delivered: BTreeMap<i64, Vec<Value>>,
}

impl ComparedWatchStream {
    async fn open(server: &Client, watches: &[WatchCreateRequest]) -> Result<Self> {
        let mut stream =
            Self { call: server.open("Watch/Watch").await?, delivered: BTreeMap::new() };
        for watch in watches {
            let request =
                WatchRequest { create_request: Some(watch.clone()), ..Default::default() };
            stream.call.send(&request, false)?;
            while !stream.next().await?.created {}
        }
        Ok(stream)
    }

    /// Reads events until the stream reports progress at `revision`. The progress request is
    /// repeated, because etcd ignores it while a watch catches up.
    async fn finish(mut self, revision: i64) -> Result<BTreeMap<i64, Vec<Value>>> {
        let progress =
            WatchRequest { progress_request: Some(WatchProgressRequest {}), ..Default::default() };
        for _ in 0..200 {
            self.call.send(&progress, false)?;
            while let Ok(response) =
                tokio::time::timeout(Duration::from_millis(50), self.next()).await
            {
                let WatchResponse { watch_id, header, created, .. } = response?;
                if watch_id == -1
                    && !created
                    && header.is_some_and(|header| header.revision == revision)
                {
                    return Ok(self.delivered);
                }
            }
        }
        bail!("the watches do not reach revision {revision}")
    }

    async fn next(&mut self) -> Result<WatchResponse> {
        let response: WatchResponse = self.call.next().await?.context("the stream has ended")?;
        let WatchResponse { created, canceled, compact_revision, cancel_reason, .. } = &response;
        if *compact_revision > 0 {
            // etcd reports no progress until the client has cancelled the compacted watch.
            let cancel_request = Some(WatchCancelRequest { watch_id: response.watch_id });
            self.call.send(&WatchRequest { cancel_request, ..Default::default() }, false)?;
        } else if *canceled && !*created {
            return Ok(response);
        }
        let end = (*created || *canceled)
            .then(|| json!([created, canceled, compact_revision, cancel_reason]));
        for delivered in response.events.iter().map(json_of).chain(end) {
            self.delivered.entry(response.watch_id).or_default().push(delivered);
        }
        Ok(response)
    }
}

/// Whether the errors may differ only because the request has two faults, which etcd and the
/// gateway check in different orders.
fn may_have_two_faults(method: &str, errors: [&Value; 2]) -> bool {
    let faults = ["key not found", "lease not found", "has been compacted", "future revision"];
    let is_fault = |error: &&Value| {
        error[1].as_str().is_some_and(|text| faults.iter().any(|fault| text.ends_with(fault)))
    };
    let is_unknown = |error: &Value| error[0] == 16 || error[1] == "etcdserver: user name is empty";
    if is_unknown(errors[0]) && errors[1][1] == "etcdserver: too large lease TTL" {
        return true;
    }
    ["KV/Put", "KV/Txn"].contains(&method) && errors.iter().all(is_fault)
}

fn assert_alike(
    watches: &[WatchCreateRequest],
    theirs: &BTreeMap<i64, Vec<Value>>,
    ours: &BTreeMap<i64, Vec<Value>>,
) -> Result<()> {
    let watches = Value::from_iter(watches.iter().map(json_of));
    for id in theirs.keys().chain(ours.keys()) {
        let [theirs, ours] =
            [theirs, ours].map(|delivered| delivered.get(id).map_or(&[][..], Vec::as_slice));
        let differs = |at: &usize| theirs.get(*at) != ours.get(*at);
        if let Some(at) = (0..theirs.len().max(ours.len())).find(differs) {
            let theirs = json!(theirs.get(at));
            let ours = json!(ours.get(at));
            bail!("watch {id} of {watches}, item {at}\netcd:   {theirs}\ndistdb: {ours}");
        }
    }
    Ok(())
}

fn json_of(message: &impl Json) -> Value {
    let mut text = Vec::new();
    message.write_json(&mut text);
    serde_json::from_slice(&text).expect("messages are written as JSON")
}

/// Removes from a response what differs between any two servers: ids, terms, the remaining TTL of a
/// lease, and the order of the lists that etcd keeps in hash maps.
fn comparable(mut value: Value) -> Value {
    if let Value::Array(all) = value {
        return all.into_iter().map(comparable).collect();
    }
    let Some(members) = value.as_object_mut() else { return value };
    for name in ["cluster_id", "member_id", "raft_term"] {
        members.remove(name);
    }
    if members.contains_key("grantedTTL") {
        members.remove("TTL");
    }
    for (name, member) in members {
        *member = comparable(member.take());
        if let (Value::Array(all), "keys" | "leases") = (member, name.as_str()) {
            all.sort_by_key(Value::to_string);
        }
    }
    value
}
