//! Selects which seeds a randomized test runs.
//!
//! A number in `TEST_PART` selects a tenth of each test's seeds; `.cargo/config.toml` has the
//! default. With `TEST_PART=all`, all seeds run. `TEST_SEEDS=N` runs seeds 1 to N.

use std::ops::Range;

const PARTS: u64 = 10;

/// Returns the seeds to run for a test that has `count` seeds in all, as selected by `TEST_PART`
/// and `TEST_SEEDS`. The test should print the seed that fails.
pub fn seeds(count: u64) -> Range<u64> {
    match (number("TEST_SEEDS"), number("TEST_PART")) {
        (Some(count), _) => 1..count + 1,
        (None, Some(part)) => {
            let start = |part| 1 + count * part / PARTS;
            start(part % PARTS)..start(part % PARTS + 1)
        }
        (None, None) => 1..count + 1,
    }
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}
