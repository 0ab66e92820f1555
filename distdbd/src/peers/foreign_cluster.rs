//! Detects a second cluster at the address of a member, or at a seed. The same query reveals an
//! unknown member of this node's own cluster at a seed.
//!
//! The two sides know no key of each other, so they compare hashes of their cluster ids that are
//! valid only on one connection. Anybody can claim to have another cluster, so a finding is only
//! reported. It fails `health` only if the other side also proves that it has the cluster secret.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use common::peer::frame::Kind;
use distdb_protocol::identity::{NodeName, PublicKey};
use ring::hmac;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::{PeerLinkClusterView, SharedPeerState};

/// The most warnings about a second cluster that are kept. One is enough to alert the operator; a
/// few show how many nodes are affected.
const FINDINGS_MAX: usize = 4;

/// A warning about a second cluster expires unless it recurs within this time. Members dial more
/// often than that, so the warning lasts as long as its cause.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// How long to keep the warning that a member of a second cluster has dialled this node. That
/// member dials each of its `--join` addresses periodically. With up to five addresses, it calls
/// again within this time, which renews the warning.
const CALLER_KEPT_FOR: Duration = Duration::from_secs(30);

/// Warnings that this node has dialled, or was dialled by, a node of a second cluster.
/// `distdbctl explain` shows them. Maps each warning's text to the time at which it expires.
#[derive(Debug, Clone, Default)]
pub(crate) struct ForeignClusterWarnings(Arc<Mutex<BTreeMap<String, Instant>>>);

impl ForeignClusterWarnings {
    pub(crate) fn current(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    pub(crate) fn note(&self, finding: String, kept_for: Duration) {
        let mut all = self.lock();
        if !all.contains_key(&finding) {
            if all.len() >= FINDINGS_MAX {
                return;
            }
            tracing::warn!("{finding}");
        }
        all.insert(finding, Instant::now() + kept_for);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut all = self.0.lock().expect("no holder panics");
        all.retain(|_, until| Instant::now() < *until);
        all
    }
}

/// A node at a `--join` address that belongs to this cluster, but is unknown to this node. Holds
/// its address and public key.
///
/// The cluster may still be running, with members that were all replaced while this node was
/// offline. Running `distdbd recover` here would then create a second cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnrecognizedSeedMember(Arc<Mutex<Option<(String, PublicKey)>>>);

impl UnrecognizedSeedMember {
    /// Returns the `--join` address at which an unknown member of this cluster was found. `None` if
    /// there is none, or if this node has since learned that member's public key.
    pub(crate) fn address(&self, ours: &PeerLinkClusterView) -> Option<String> {
        self.lock().clone().filter(|(_, key)| !is_known(*key, ours)).map(|(address, _)| address)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<(String, PublicKey)>> {
        self.0.lock().expect("no holder panics")
    }
}

pub(crate) fn is_known(key: PublicKey, ours: &PeerLinkClusterView) -> bool {
    key == ours.key.public || ours.relations.values().any(|relation| relation.has_key(key))
}

/// A query whether the receiver belongs to a different cluster than the sender. The answer is a
/// JSON boolean, or null if the receiver has no cluster yet.
#[derive(Serialize, Deserialize)]
pub(crate) struct SameClusterQuery {
    cluster_hash: Vec<u8>,
    /// The hash of a member's name. If set, it narrows the query to: "Are you in a different
    /// cluster, and do you have this name?" The sender sets it when it expects that member at this
    /// address.
    name_hash: Option<Vec<u8>>,
}

/// Asks the node at the other end of `channel` whether it belongs to a different cluster. If `name`
/// is given, the result is true only if that node also has this name. `None` if that node has no
/// cluster, or does not answer.
pub(crate) async fn is_foreign(
    mut channel: TlsChannel,
    ours: &PeerLinkClusterView,
    name: Option<&NodeName>,
) -> Option<bool> {
    let binding = channel.tls.binding(ours.key.public).ok()?;
    let cluster_hash = hash(&ours.hello.cluster?, &binding);
    let name_hash = name.map(|name| hash(name, &binding));
    channel.say(Kind::Application, &SameClusterQuery { cluster_hash, name_hash }).await.ok()?;
    channel.hear(|frame| frame.json_of(Kind::Decision)).await.ok()?
}

pub(crate) async fn answer(
    mut channel: TlsChannel,
    SameClusterQuery { cluster_hash, name_hash }: SameClusterQuery,
    shared: &SharedPeerState,
) -> Result<(), HandshakeError> {
    let own = shared.view.borrow().hello.clone();
    let binding = channel.tls.binding(channel.peer)?;
    let is_foreign = own.cluster.is_some_and(|cluster| hash(&cluster, &binding) != cluster_hash)
        && name_hash.as_ref().is_none_or(|expected| *expected == hash(&own.name, &binding));
    if is_foreign && name_hash.is_some() {
        let name = own.name;
        let from = channel.stream.peer_addr()?.ip();
        let finding = format!(
            "another cluster, at {from}, still expects its member {name} here, so --bootstrap, \
             --restore or init has probably created a second cluster; see distdbctl help cluster"
        );
        shared.formation.foreign.note(finding, KEPT_FOR);
    }
    channel.say(Kind::Decision, &own.cluster.map(|_| is_foreign)).await
}

/// Warns that a member of another cluster has dialled this node, and has proved that it knows the
/// cluster secret.
///
/// The warning expires after `CALLER_KEPT_FOR`. But each new call renews it, and that member keeps
/// calling while its `--join` lists this node.
pub(crate) fn note_caller(from: IpAddr, shared: &SharedPeerState) {
    shared.formation.proven_foreign.note(proven_finding(from), CALLER_KEPT_FOR);
}

pub(crate) fn proven_finding(at: impl Display) -> String {
    format!(
        "a second cluster with the same secret runs at {at}, and grants the same locks; stop one \
         of the two"
    )
}

fn hash(value: &impl ToString, binding: &[u8; 32]) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, binding);
    hmac::sign(&key, value.to_string().as_bytes()).as_ref().to_vec()
}
