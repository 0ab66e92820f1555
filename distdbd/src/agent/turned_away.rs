//! Records the agents that this member has recently refused, so that `explain` can list them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use common::cluster::joining::Refusal;
use distdb_protocol::identity::{NodeName, PublicKey};
use distdb_protocol::ops::cluster::Fact;
use tokio::time::Instant;

/// How often a permanently refused agent contacts the members again. `distdbctl explain` lists only
/// recent refusals, so this keeps the agent visible to the operator.
pub(super) const REMINDER_PAUSE: Duration = Duration::from_secs(30);

/// How long `distdbctl explain` lists a permanently refused agent after its last attempt to
/// connect.
const REFUSAL_KEPT_FOR: Duration = REMINDER_PAUSE.saturating_mul(2);
/// How long `distdbctl explain` lists an agent that was refused because another agent has its name.
/// This can be short, because the refused agent retries every few seconds.
const WAIT_KEPT_FOR: Duration = Duration::from_secs(15);

/// The maximum number of refused agents that `distdbctl explain` lists. More would only fill the
/// screen.
const AGENTS_MAX: usize = 32;

/// For each recently refused agent: the text that `explain` shows, and when the entry expires.
#[derive(Debug, Default)]
pub(super) struct TurnedAwayAgents(Mutex<BTreeMap<(NodeName, PublicKey), (String, Instant)>>);

impl TurnedAwayAgents {
    pub(super) fn note(&self, name: &NodeName, key: PublicKey, refusal: &Refusal) {
        let (verb, kept_for) = if refusal.is_final {
            ("is refused", REFUSAL_KEPT_FOR)
        } else {
            ("waits", WAIT_KEPT_FOR)
        };
        let mut all = self.lock();
        let agent = (name.clone(), key);
        if all.len() < AGENTS_MAX || all.contains_key(&agent) {
            all.insert(agent, (format!("{verb}: {}", refusal.reason), Instant::now() + kept_for));
        }
    }

    /// Returns a line for `distdbctl explain` about each recently refused agent. Omits agents that
    /// have enrolled since, for example through another member.
    pub(super) fn facts(&self, is_enrolled: impl Fn(&NodeName, PublicKey) -> bool) -> Vec<Fact> {
        let mut all = self.lock();
        all.retain(|(name, key), _| !is_enrolled(name, *key));
        let fact = |((name, _), (is, _)): (&(NodeName, _), &(String, _))| Fact {
            what: format!("agent {name}"),
            is: is.clone(),
            ok: false,
        };
        all.iter().map(fact).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NodeName, PublicKey), (String, Instant)>> {
        let mut all = self.0.lock().expect("no holder panics");
        all.retain(|_, (_, until)| Instant::now() < *until);
        all
    }
}
