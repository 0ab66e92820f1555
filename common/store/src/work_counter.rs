//! Counts the rows and changes that code visits in a test, so that tests can check how work grows
//! without measuring time. Only builds with debug assertions count.

use std::cell::Cell;

thread_local! {
    static VISITED: Cell<usize> = const { Cell::new(0) };
}

/// Notes that `count` rows or changes were visited.
#[inline]
pub fn add(count: usize) {
    if cfg!(debug_assertions) {
        VISITED.set(VISITED.get() + count);
    }
}

/// Runs `work`, and returns how many stored rows and history entries it visited on this thread.
/// Tests use this to check a cost without measuring time.
pub fn of(work: impl FnOnce()) -> usize {
    let before = VISITED.get();
    work();
    VISITED.get() - before
}
