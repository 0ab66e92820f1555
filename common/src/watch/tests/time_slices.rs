//! The cost of watches that are catching up.

use super::*;
use crate::watch::lagging::CATCH_UP_EVENTS;

/// Thousands of watches without matching changes once went through history in a single step, and
/// the leader was taken for dead.
#[test]
fn a_turn_looks_at_no_more_changes_however_many_watches_lack_them() {
    let mut node = WatchFixture::new();
    for _ in 0..CATCH_UP_EVENTS {
        node.put("busy");
    }
    for _ in 0..10 {
        node.begin(1, Selection::Key(key("quiet")), 1);
    }
    let lacking = |node: &WatchFixture| node.watches.catching_up.len();
    let mut turns = 0;
    while lacking(&node) > 0 {
        let before = lacking(&node);
        node.catch_up(1);
        assert!(before - lacking(&node) <= 1, "a turn is as long as history is for one watch");
        turns += 1;
    }
    assert!(turns >= 10);
}
