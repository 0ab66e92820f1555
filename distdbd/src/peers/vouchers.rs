//! Signs, keeps and checks vouchers: see [`common::cluster::greeting`].

use std::path::Path;

use common::cluster::greeting::{Greeting, VOUCHERS_SHOWN_MAX, Voucher};
use common::cluster::hello::{Hello, Relation};
use common::cluster::members::MEMBERS_MAX;
use common::identity::{NodeId, PublicKey};
use rand::seq::SliceRandom;
use ring::signature::{ED25519, UnparsedPublicKey};
use tokio::sync::watch;

use crate::disk;
use crate::peers::View;
use crate::upkeep::Files;

/// The vouchers of other members for this node, the oldest first. Those of removed members stay: a
/// node that was away may know no others.
#[derive(Debug, Clone)]
pub(crate) struct Vouchers(watch::Sender<Vec<Voucher>>);

impl Vouchers {
    pub(crate) fn read(directory: &Path) -> Self {
        let mut held = disk::vouchers::read(directory);
        held.truncate(MEMBERS_MAX);
        Self(watch::Sender::new(held))
    }

    /// Reads them, and starts the task that writes them whenever they change.
    pub(super) fn start(files: Files) -> Self {
        let vouchers = Self::read(&files.path);
        let mut changes = vouchers.0.subscribe();
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let (held, Files { path, sync }) =
                    (changes.borrow_and_update().clone(), files.clone());
                let write = move || disk::vouchers::write(&path, &held, sync);
                if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
                    tracing::info!(%error, "can't store the vouchers of other members");
                }
            }
        });
        vouchers
    }

    /// The greeting with which this node dials. It shows a random choice of the vouchers.
    pub(super) fn greeting(&self, ours: &View) -> Greeting {
        let mut greeting = Greeting::of(ours.hello.clone());
        greeting.shown = self.0.borrow().clone();
        greeting.shown.shuffle(&mut rand::rng());
        greeting.shown.truncate(VOUCHERS_SHOWN_MAX);
        greeting
    }

    /// Keeps the voucher in the greeting of a member that has passed the handshake.
    pub(super) fn keep(&self, Greeting { hello, given, .. }: &Greeting, ours: &View) {
        let Some(voucher) = given.as_ref().filter(|voucher| voucher.by == hello.node) else {
            return;
        };
        self.0.send_if_modified(|held| {
            let is_new =
                !held.contains(voucher) && is_valid(voucher, hello.keys.current, &ours.hello);
            if is_new {
                held.retain(|other| other.by != voucher.by);
                held.push(voucher.clone());
                held.drain(..held.len().saturating_sub(MEMBERS_MAX));
            }
            is_new
        });
    }
}

/// This node's voucher for a member that has proven its key.
pub(super) fn sign(ours: &View, node: NodeId, key: PublicKey) -> Option<Voucher> {
    let signature = ours.key.sign(&Voucher::statement(ours.hello.cluster?, node, key))?;
    Some(Voucher::new(ours.hello.node, &signature))
}

/// Whether another member that this node still trusts has vouched for the sender. This node's own
/// voucher for a node that it does not know would come from a later copy of its data directory.
pub(super) fn is_vouched_for(Greeting { hello, shown, .. }: &Greeting, ours: &View) -> bool {
    let by_others = shown.iter().filter(|voucher| voucher.by != ours.hello.node);
    by_others.take(VOUCHERS_SHOWN_MAX).any(|voucher| {
        let Some(Relation::Member(keys)) = ours.relations.get(&voucher.by) else { return false };
        [keys.current].into_iter().chain(keys.next).any(|key| is_valid(voucher, key, hello))
    })
}

/// Whether the owner of the key `signer` has vouched for the node with this hello.
fn is_valid(voucher: &Voucher, signer: PublicKey, subject: &Hello) -> bool {
    subject.cluster.is_some_and(|cluster| {
        let statement = Voucher::statement(cluster, subject.node, subject.keys.current);
        UnparsedPublicKey::new(&ED25519, signer.0).verify(&statement, &voucher.signature()).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use common::identity::{ClusterId, Incarnation, Keys};
    use common::modes::Mode;

    use super::*;
    use crate::tls;

    #[test]
    fn a_voucher_counts_only_from_a_member_and_only_for_its_own_node_key_and_cluster() {
        let (signer, newcomer, mut returning) = (view(1), view(2), view(3));
        let shown = Vec::from_iter(sign(&signer, NodeId(2), newcomer.key.public));
        let counts = |hello: &Hello, at: &View| {
            let mut greeting = Greeting::of(hello.clone());
            greeting.shown.clone_from(&shown);
            is_vouched_for(&greeting, at)
        };
        let hello = newcomer.hello;
        assert!(!counts(&hello, &returning), "an unknown signer");
        returning.relations.insert(NodeId(1), Relation::Removed);
        assert!(!counts(&hello, &returning), "a removed signer");
        returning.relations.insert(NodeId(1), Relation::Member(hello.keys));
        assert!(!counts(&hello, &returning), "another signer's key");
        returning.relations.insert(NodeId(1), Relation::Member(signer.hello.keys));
        assert!(counts(&hello, &returning));
        assert!(!counts(&Hello { node: NodeId(4), ..hello.clone() }, &returning));
        assert!(!counts(&Hello { keys: view(4).hello.keys, ..hello.clone() }, &returning));
        assert!(!counts(&Hello { cluster: Some(ClusterId(8)), ..hello }, &returning));
    }

    fn view(node: u64) -> View {
        let key = tls::tests::key();
        let hello = Hello {
            protocol_min: 1,
            protocol_max: 1,
            cluster: Some(ClusterId(7)),
            node: NodeId(node),
            name: format!("n{node}").parse().expect("a name"),
            keys: Keys::of(key.public),
            address: format!("n{node}:7101"),
            incarnation: Incarnation(1),
            epoch: 1,
            mode: Mode::Raft,
            purpose: Default::default(),
            heartbeat: Duration::from_millis(100),
            clock: 0,
        };
        let (members, relations) = (BTreeMap::new(), BTreeMap::new());
        let invitations = Default::default();
        View { hello, members, relations, leader: None, key, invitations, is_new: false }
    }
}
