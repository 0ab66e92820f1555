//! Counts the rows and changes that code visits in a test, so that tests can check how work grows
//! without measuring time.

use std::cell::Cell;

thread_local! {
    static VISITED: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn add(count: usize) {
    VISITED.set(VISITED.get() + count);
}

/// Runs `work`, and returns the number of rows and changes that it visited on this thread.
pub(crate) fn of(work: impl FnOnce()) -> usize {
    let before = VISITED.get();
    work();
    VISITED.get() - before
}
