//! Detects twins: two processes that run as the same member, as after a disk image was started.
//!
//! A member keeps one link to each peer. If another process dials as that peer, the peer has either
//! restarted, or it has a twin. Data on the old link proves nothing, since it may have been sent
//! before a power cut. The proof is the echo of a [pulse](crate::peers::link::round_trip) that was
//! sent after the other process dialled.
//!
//! ```text
//!  caller                    member                linked process
//!    │── hello ────────────────▶│                        │
//!    │                          │── pulse ──────────────▶│
//!    │                          │◀─────────────── echo ──│
//!    │◀── refusal, with proof ──│                        │
//!  marks its data directory, and stays out
//! ```
//!
//! A refused clone may be unmonitored, so it keeps notifying the members, whose `health` reports
//! it.
//!
//! A process that only restarts while its old connection lingers is never marked, because nothing
//! echoes. The unmarked twin does not report that it has one.
//!
//! # Invariants
//!
//! - A process is refused as a twin only if it ran both before and after another process
//!   answered with the same member's key. No timeout and no comparison of clocks decides that.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use common::cluster::hello::{DaemonIncarnationId, Hello, Purpose};
use common::peer::frame::Kind;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::disk::integrity::twin_mark;
use crate::disk::is_missing;
use crate::peers::handshake::{HandshakeError, TlsChannel};
use crate::peers::link::round_trip::RoundTripMeter;
use crate::peers::{PeerInput, SharedPeerState, member_of};

/// A random id of this process. It distinguishes two processes that were started from copies of one
/// data directory. Their node id, their address and their number of restarts may all be equal.
pub(crate) static PROCESS: LazyLock<DaemonIncarnationId> =
    LazyLock::new(|| DaemonIncarnationId(rand::random()));

/// Whether a process that dials as a member is a twin: a second process with that member's
/// identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DuplicateNodeVerdict {
    /// The dialling process does not count as a duplicate: no other process is connected as the
    /// same member.
    Alone,
    /// It is not known yet whether the dialling process is a duplicate. Another process is
    /// connected as the same member, but may have died: it has not answered a probe yet.
    Open,
    /// Two processes run with the same identity. The proof: the connected process still answered
    /// after the other one had dialled. The string is the connected process's address.
    Twin(String),
}

/// The most dialling processes that are tracked per peer as possible duplicates of it. If an
/// evicted process dials again, its check starts over.
const CALLERS_MAX: usize = 16;

/// Detects whether two processes run with the identity of one peer. It tracks the process that is
/// connected, and any others that have dialled with the same identity.
#[derive(Debug)]
pub(super) struct DuplicateNodeDetector {
    linked: Option<DaemonIncarnationId>,
    address: String,
    /// The suspected duplicates of this peer: other processes that have dialled with its identity.
    /// Each is listed with the time at which it first dialled.
    ///
    /// A duplicate is proven when the connected process answers a probe that was sent after that
    /// time. On a slow link, the suspect may redial several times before the answer arrives, so
    /// redialling does not reset the time.
    callers: VecDeque<(DaemonIncarnationId, Instant)>,
}

impl DuplicateNodeDetector {
    pub(crate) fn new(linked: Option<DaemonIncarnationId>, address: String) -> Self {
        Self { linked, address, callers: VecDeque::new() }
    }

    pub(super) fn linked_process(&self) -> Option<DaemonIncarnationId> {
        self.linked
    }

    pub(super) fn judge(
        &mut self,
        now: Instant,
        caller: DaemonIncarnationId,
        pulses: &mut RoundTripMeter,
    ) -> DuplicateNodeVerdict {
        if self.linked == Some(caller) {
            return DuplicateNodeVerdict::Alone;
        }
        match self.callers.iter().find(|(known, _)| *known == caller) {
            Some((_, since)) if pulses.has_echo_after(*since) => {
                DuplicateNodeVerdict::Twin(self.address.clone())
            }
            Some(_) => DuplicateNodeVerdict::Open,
            None => {
                self.callers.push_front((caller, now));
                self.callers.truncate(CALLERS_MAX);
                pulses.request_pulse();
                DuplicateNodeVerdict::Open
            }
        }
    }
}

/// Suppose a process dials as a member that is already connected. Either the member has restarted,
/// or two processes run with its identity. The handshake waits at most this long to find out which.
///
/// That allows for two probes of the existing link, and is well within the dialling side's timeout.
const VERDICT_TIME_MAX: Duration = Duration::from_millis(1_200);

/// The polling interval of a handshake that waits to learn whether its caller duplicates a
/// connected member. Each poll makes the event loop probe that member's link, which may otherwise
/// be idle.
const VERDICT_INTERVAL: Duration = Duration::from_millis(50);

/// Checks whether two processes run as the same member: `caller`, which has just dialled, and one
/// that is already connected. If the connected process proves to be still running, returns its
/// address.
pub(crate) async fn find(caller: &Hello, shared: &SharedPeerState) -> Option<String> {
    let from = caller.node;
    let process = caller.process;
    let polling = async {
        loop {
            let (answer, verdict) = oneshot::channel();
            shared.inputs.send(PeerInput::Knocked { from, process, answer }).await.ok()?;
            match verdict.await.ok()? {
                DuplicateNodeVerdict::Alone => return None,
                DuplicateNodeVerdict::Open => sleep(VERDICT_INTERVAL).await,
                DuplicateNodeVerdict::Twin(address) => return Some(address),
            }
        }
    };
    timeout(VERDICT_TIME_MAX, polling).await.ok()?
}

/// A node that is found to duplicate another process records that in its data directory, and then
/// stops acting as a member. It waits at most this long for the write, because the disk may hang.
const MARK_TIME_MAX: Duration = Duration::from_millis(500);

/// The pause between attempts to write the file that marks this node as a duplicate of another
/// process.
const MARK_INTERVAL: Duration = Duration::from_secs(1);

/// Takes this process out of the cluster, because the member at the address `by` has proven that
/// another process, at the address `twin`, runs with the same identity. Records that in the data
/// directory, and notifies the driver.
pub(crate) async fn stay_out(by: &str, twin: &str, reason: &str, shared: &SharedPeerState) {
    if shared.excluded.is_cancelled() {
        return;
    }
    shared.excluded.cancel();
    let _ = timeout(MARK_TIME_MAX, tokio::spawn(mark(Arc::clone(&shared.files.path)))).await;
    tracing::error!(by, twin, reason, "a member has refused this node");
    let _ = shared.inputs.send(PeerInput::Excluded).await;
}

/// Writes the file that marks this node as a duplicate of another process. Without that file, a
/// restart would let the node into the cluster again. Retries until the write succeeds, or the
/// directory is gone.
async fn mark(directory: Arc<Path>) {
    let mut has_failed = false;
    loop {
        let directory = Arc::clone(&directory);
        match spawn_blocking(move || twin_mark::write(&directory)).await {
            Ok(Err(error)) if !is_missing(&error) => {
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::error!(
                        %error,
                        "can't record that this node has a twin; retrying. Do not restart it \
                         with this data directory"
                    );
                }
                sleep(MARK_INTERVAL).await;
            }
            Ok(_) | Err(_) => return,
        }
    }
}

/// How often this process reports to the members that it still runs, after it was excluded as a
/// duplicate of a member. Their `health` checks then alert the operator. The value matches the
/// interval for redialling a disconnected member.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts tasks that keep reporting this process to all members and to the `--join` addresses
/// (`seeds`).
///
/// Call this after the cluster has excluded this process as a duplicate of a member. The members'
/// `health` checks then warn the operator that the duplicate is still running.
pub(crate) fn announce(seeds: &[String], shared: &SharedPeerState) {
    let members = shared.view().members;
    let members = members.values().map(|member| member.address.clone());
    for address in members.chain(seeds.iter().cloned()).collect::<BTreeSet<_>>() {
        let shared = shared.clone();
        tokio::spawn(async move {
            loop {
                let _ = announce_to(&address, &shared).await; // The next round tries again.
                sleep(ANNOUNCE_INTERVAL).await;
            }
        });
    }
}

async fn announce_to(address: &str, shared: &SharedPeerState) -> Result<(), HandshakeError> {
    // The announcement is a handshake message with the flag `is_excluded`, which is set below.
    let ours = shared.view().with_purpose(Purpose::Report);
    let mut channel = TlsChannel::connect(address, &ours).await?;
    if !ours.relations.values().any(|relation| relation.has_key(channel.peer)) {
        return Err(HandshakeError::Another);
    }
    let hello = Hello { is_excluded: true, asks_knowledge: true, ..ours.full_hello() };
    channel.say(Kind::Hello, &hello).await?;
    channel.hear(|_| Ok(())).await
}

/// Records, for `health` and `explain`, that a second process runs with a member's identity. `twin`
/// is that process's handshake message; the caller must have verified its key. Does nothing if that
/// member has since been replaced.
pub(crate) fn note(twin: &Hello, shared: &SharedPeerState) {
    let ours = shared.view.borrow();
    let member = member_of(twin);
    if ours.knows(twin.node, twin.keys.current) && member.is_plausible() {
        shared.twins.note(member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_echo_of_a_pulse_from_after_the_call_proves_a_twin() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let next =
            |end: &mut RoundTripMeter, ms| end.next(at(ms), Duration::ZERO).expect("it is due");
        let mut near = RoundTripMeter::new(at(0));
        let mut far = RoundTripMeter::new(at(0));
        let mut twin_detector =
            DuplicateNodeDetector::new(Some(DaemonIncarnationId(1)), "n3:7101".to_owned());
        far.hear(at(10), next(&mut near, 10));
        let buffered = next(&mut far, 20);
        assert_eq!(
            twin_detector.judge(at(30), DaemonIncarnationId(2), &mut near),
            DuplicateNodeVerdict::Open
        );
        let challenge = next(&mut near, 40);
        near.hear(at(9_000), buffered);
        assert_eq!(
            twin_detector.judge(at(9_000), DaemonIncarnationId(2), &mut near),
            DuplicateNodeVerdict::Open
        );

        far.hear(at(9_010), challenge);
        near.hear(at(9_030), next(&mut far, 9_020));
        let verdicts =
            [1, 2, 3].map(|id| twin_detector.judge(at(9_040), DaemonIncarnationId(id), &mut near));
        assert_eq!(
            verdicts,
            [
                DuplicateNodeVerdict::Alone,
                DuplicateNodeVerdict::Twin("n3:7101".to_owned()),
                DuplicateNodeVerdict::Open
            ]
        );
    }
}
