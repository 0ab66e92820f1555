//! Failure detection in simulated clusters of a few sizes; `sim --members 256` runs the largest.

use std::time::Duration;

use tests::sim::lab::Lab;
use tests::sim::large_cluster::{self, DetectionResults};

/// The run itself fails if a hung member, a partition or a one-way link is not found in time.
fn run(lab: Lab, members: usize) -> DetectionResults {
    let figures =
        large_cluster::run(lab, members, 1).unwrap_or_else(|it| panic!("{members}: {it:?}"));
    assert_eq!((figures.lossy.0.closed, figures.paused.closed), (0, 0), "{members}: {figures}");
    figures
}

/// Heartbeats between all pairs take up to 1.1 s.
const AS_WITH_HEARTBEATS: Duration = Duration::from_millis(1_250);

#[test]
fn an_idle_member_sends_no_more_among_many_and_all_failures_are_found() {
    for lab in [Lab::Broadcast, Lab::Raft] {
        let few = run(lab, 5);
        let many = run(lab, 16);
        assert!(many.idle.0 <= few.idle.0 * 1.2, "{lab}: {few}\n{many}");
        assert!(few.hung.max(few.hung_leader) <= AS_WITH_HEARTBEATS, "{lab}: {few}");
    }
}

/// An observer still hears of the leader through its feeder. If it waited for that link's turn, its
/// clients' requests would time out, and their leases expire.
#[test]
fn an_unanswered_request_finds_a_dead_link_to_the_leader() {
    let took = large_cluster::forward_over_dead_links(24, 1).unwrap_or_else(|it| panic!("{it:?}"));
    assert!(took <= Duration::from_millis(1_600), "{took:?}");
}
