//! Counts the rows and changes that the code of a test looks at, so that growth is tested without
//! a clock.

use std::cell::Cell;

thread_local! {
    static LOOKS: Cell<usize> = const { Cell::new(0) };
}

pub(crate) fn add(looks: usize) {
    LOOKS.set(LOOKS.get() + looks);
}

/// The number of looks that `work` takes.
pub(crate) fn of(work: impl FnOnce()) -> usize {
    let before = LOOKS.get();
    work();
    LOOKS.get() - before
}
