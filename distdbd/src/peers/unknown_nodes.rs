//! Lists the nodes that dial this one as members of its cluster, although it does not know them.
//! They may have been removed, so they are never dialled or trusted; `explain` and `recover` only
//! name them. Refused twins are listed in the same way.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use common::cluster::members::Member;
use tokio::time::Instant;

/// The most unknown nodes that this node remembers after they have dialled it. `explain` lists
/// them.
///
/// They may be members that joined while this node was offline. The operator needs only one of them
/// to reconnect this node, with `--join ID.KEY@HOST:PORT`.
const STRANGERS_MAX: usize = 16;

/// An unknown node is no longer listed once it has not dialled for this long. A running node dials
/// every second, so it has probably stopped.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// The unknown nodes that have dialled this one most recently, each with the time of its last call.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentUnknownDiallers(Arc<Mutex<VecDeque<(Member, Instant)>>>);

impl RecentUnknownDiallers {
    pub(crate) fn note(&self, stranger: Member) {
        let mut all = self.lock();
        all.retain(|(other, _)| other.id != stranger.id);
        if all.len() == STRANGERS_MAX {
            all.pop_front();
        }
        all.push_back((stranger, Instant::now()));
    }

    /// The unknown nodes that have dialled this one within [`KEPT_FOR`], sorted by name.
    pub(crate) fn current(&self) -> Vec<Member> {
        let all = self.lock();
        let current = all.iter().filter(|(_, at)| at.elapsed() < KEPT_FOR);
        let mut current: Vec<_> = current.map(|(stranger, _)| stranger.clone()).collect();
        current.sort_by(|one, other| one.name.cmp(&other.name));
        current
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Member, Instant)>> {
        self.0.lock().expect("no holder panics")
    }
}
