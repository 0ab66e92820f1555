//! The checkers: properties that must hold in every simulation and every script.
//!
//! A checker sees a node from outside: its inputs, its outputs, and its store after each commit.
//! The checker knows neither the network nor the faults, and relies on the node's own reports only
//! for what it can't observe directly. Each file checks one property, and names the property's
//! source and its counterpart in the TLA+ specification. `spec/PROPERTIES.md` lists all guarantees
//! and their checkers, and explains the numbered pitfalls that the files cite.
//!
//! [`Checks`] runs the checkers of broadcast mode, and [`convergence`] checks a cluster that has
//! become idle. The two checkers in [`distdb_store::check`] see only the answers that clients got.

mod answers;
pub mod causal;
pub mod convergence;
mod delivery;
mod invention;
mod lag;
mod monotone;
mod own_write;
mod peers;
pub mod raft;
mod readiness;
mod recipients;
mod restart;
mod resurrection;
mod sync;
mod versions;
mod watches;

use std::collections::BTreeMap;
use std::fmt;

use common::node::Node;
use common::observe::Event;
use common::step::Outbox;
use distdb_protocol::clock::version::Version;
use distdb_protocol::identity::NodeId;
use distdb_protocol::key::Key;
use distdb_store::broadcast::Entry;
use distdb_store::check::Violation;

/// One commit of one node, as the checkers see it: a batch of inputs and their results.
#[derive(Debug)]
pub struct Batch<'a> {
    /// The id of the node that made the commit.
    pub node: NodeId,
    /// The inputs that the node handled, in order.
    pub inputs: &'a [common::node::Input],
    /// The messages, answers and events that the commit produced.
    pub outbox: &'a Outbox<Node>,
    /// The node after the commit.
    pub state: &'a Node,
    /// The node's store before the commit.
    pub before: &'a BTreeMap<Key, Entry>,
    /// The keys whose entries the commit changed.
    pub changes: &'a [ChangedKey<'a>],
    /// Whether the node was ready before the commit.
    pub was_ready: bool,
}

impl Batch<'_> {
    /// Whether the node may have forgotten its store: one that is not ready may begin anew when it
    /// loses a peer or turns to a donor, since nobody has seen what it holds. TLA+: `LoseLinks`.
    fn may_forget(&self) -> bool {
        self.outbox.events().any(|event| self.may_forget_at(event))
    }

    /// Whether the node lacks a key because it has dropped a tombstone of at least this version.
    /// The checker of resurrections judges whether it was allowed to.
    fn has_dropped(&self, key: &Key, version: Version) -> bool {
        let store = self.state.store();
        store.entry(key).is_none() && version.clock <= store.dropped_through()
    }

    /// Whether that was at this event.
    fn may_forget_at(&self, event: &Event) -> bool {
        let begins_anew =
            matches!(event, Event::Unlink { .. } | Event::RequestSync { chunk: 0, .. });
        !self.was_ready && begins_anew
    }
}

/// A key whose entry a commit has changed.
#[derive(Debug)]
pub struct ChangedKey<'a> {
    pub key: &'a Key,
    /// The key's entry before the commit, if it had one.
    pub before: Option<&'a Entry>,
    /// The key's entry after the commit, if it has one.
    pub after: Option<&'a Entry>,
}

/// A property that every commit of every node keeps.
trait Check: fmt::Debug {
    /// Looks at a commit.
    ///
    /// # Errors
    ///
    /// What is wrong with it.
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String>;

    /// The process of `node` has ended: what is remembered of its memory no longer counts.
    fn on_crash(&mut self, _node: NodeId) {}
}

/// The checkers of broadcast mode.
///
/// Invariant: `nodes` holds the state of each running node after its last commit.
#[derive(Debug)]
pub struct Checks {
    checks: Vec<(&'static str, Box<dyn Check>)>,
    nodes: BTreeMap<NodeId, LastNodeState>,
}

/// How a node was.
#[derive(Debug, Default)]
struct LastNodeState {
    hash: u64,
    store: BTreeMap<Key, Entry>,
    is_ready: bool,
}

/// Says whether a run may lose messages, and so whether the checkers tolerate missed writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// No connection breaks and no message is lost, so no node may miss a write.
    Lossless,
    /// Connections may break, and messages may be lost.
    Lossy,
}

impl Checks {
    /// Creates the checkers for a new run.
    pub fn new(network: Network) -> Self {
        let checks: Vec<(&'static str, Box<dyn Check>)> = vec![
            ("nothing invented", Box::<invention::NothingInvented>::default()),
            ("versions unique", Box::<versions::UniqueVersions>::default()),
            ("own write visible", Box::<own_write::OwnWriteVisible>::default()),
            ("store monotone", Box::<monotone::MonotoneCheck>::default()),
            ("no resurrection", Box::<resurrection::NoResurrection>::default()),
            ("served only when ready", Box::<readiness::ServedOnlyWhenReady>::default()),
            ("sync complete", Box::<sync::SyncComplete>::default()),
            ("sent once to each peer", Box::<recipients::RecipientsCheck>::default()),
            ("delivered once, in order", Box::<delivery::DeliveryCheck>::default()),
            ("watch without gap", Box::<watches::WatchWithoutGap>::default()),
            ("lag accounted", Box::new(lag::LagCheck::new(network))),
            ("answered once", Box::<answers::AnsweredOnce>::default()),
        ];
        Self { checks, nodes: BTreeMap::new() }
    }

    /// Adds the checkers that apply only if all nodes have correct wall clocks.
    #[must_use]
    pub fn with_right_clocks(mut self) -> Self {
        let check = Box::<restart::RestartUndoesNothing>::default();
        self.checks.push(("a restart undoes no later write", check));
        self
    }

    /// Runs all checkers on one commit of `node`. `state` is the node after that commit.
    ///
    /// # Errors
    ///
    /// Returns the first violated property.
    pub fn on_batch(
        &mut self,
        node: NodeId,
        inputs: &[common::node::Input],
        outbox: &Outbox<Node>,
        state: &Node,
    ) -> Result<(), Violation> {
        let known = self.nodes.entry(node).or_default();
        let hash = state.store().hash();
        let after: Option<BTreeMap<Key, Entry>> = (known.hash != hash).then(|| {
            let entries = state.store().entries_after(None);
            entries.map(|(key, entry)| (key.clone(), entry.clone())).collect()
        });
        let changes = after.as_ref().map_or(Vec::new(), |after| difference(&known.store, after));
        let batch = Batch {
            node,
            inputs,
            outbox,
            state,
            before: &known.store,
            changes: &changes,
            was_ready: known.is_ready,
        };
        for (property, check) in &mut self.checks {
            check.on_batch(&batch).map_err(|what| Violation { property, what })?;
        }
        known.is_ready = state.is_ready();
        if let Some(after) = after {
            // This takes a pass over the keys, so it runs only when the store has changed.
            state.store().check_invariants().map_err(|invariant| Violation {
                property: "store invariants",
                what: format!("on {node}, it does not hold that {invariant}"),
            })?;
            known.hash = hash;
            known.store = after;
        }
        Ok(())
    }

    /// Tells the checkers that the process of `node` has ended, and lost its memory.
    pub fn on_crash(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        for (_, check) in &mut self.checks {
            check.on_crash(node);
        }
    }
}

fn difference<'a>(
    before: &'a BTreeMap<Key, Entry>,
    after: &'a BTreeMap<Key, Entry>,
) -> Vec<ChangedKey<'a>> {
    let gone = before.iter().filter(|(key, _)| !after.contains_key(*key));
    let gone = gone.map(|(key, entry)| ChangedKey { key, before: Some(entry), after: None });
    let news = after.iter().filter_map(|(key, entry)| {
        let known = before.get(key);
        (known != Some(entry)).then_some(ChangedKey { key, before: known, after: Some(entry) })
    });
    gone.chain(news).collect()
}
