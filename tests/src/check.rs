//! The checkers: properties that must hold in every simulation and every script.
//!
//! A checker sees a node from outside: its inputs, its outputs, and its store afterwards. It knows
//! neither the network nor the faults, and does not trust the node about anything that it can
//! observe directly. Each file checks one property, and names its source and its counterpart in the
//! specification. `spec/PROPERTIES.md` lists all guarantees and their checkers.
//!
//! [`Checks`] feeds the checkers of broadcast mode, and [`convergence`] checks a cluster that has
//! become quiet. The two checkers in [`common::check`] see only the answers that clients got.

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

use common::broadcast::store::Entry;
use common::check::Violation;
use common::clock::version::Version;
use common::identity::NodeId;
use common::key::Key;
use common::node::Node;
use common::observe::Event;
use common::protocol::Outbox;

/// One commit of one node.
#[derive(Debug)]
pub struct Batch<'a> {
    /// Whose.
    pub node: NodeId,
    /// What went in, in order.
    pub inputs: &'a [common::node::Input],
    /// What came out.
    pub outbox: &'a Outbox<Node>,
    /// The node afterwards.
    pub state: &'a Node,
    /// The node's store before the commit.
    pub before: &'a BTreeMap<Key, Entry>,
    /// What is different in its store since then.
    pub changes: &'a [ChangedKey<'a>],
    /// Whether it was ready before.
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

/// A key whose entry is not what it was.
#[derive(Debug)]
pub struct ChangedKey<'a> {
    pub key: &'a Key,
    /// What it held.
    pub before: Option<&'a Entry>,
    /// What it holds.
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

/// All checkers.
///
/// Invariant: `nodes` has how each running node was after its last commit.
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

/// What the run promises, which decides what it may show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// No connection breaks and no message gets lost: nothing may be missed.
    Lossless,
    /// Anything may happen.
    Lossy,
}

impl Checks {
    /// Checkers that have seen nothing.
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

    /// Adds the checkers that need right wall clocks on all nodes.
    #[must_use]
    pub fn with_right_clocks(mut self) -> Self {
        let check = Box::<restart::RestartUndoesNothing>::default();
        self.checks.push(("a restart undoes no later write", check));
        self
    }

    /// Shows a commit to all checkers.
    ///
    /// # Errors
    ///
    /// The first violation.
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
            known.hash = hash;
            known.store = after;
        }
        Ok(())
    }

    /// The process of `node` has ended.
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
