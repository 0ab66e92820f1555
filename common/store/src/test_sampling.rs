//! Selects how much of a long random test runs: a tenth if `TEST_PART` is a number, as it is by
//! default (`.cargo/config.toml`), and otherwise all of it. `TEST_SEEDS=N` runs seeds 1 to N.

use proptest::test_runner::Config;

const PARTS: u32 = 10;

/// Returns the seeds that a randomized test should run. A full run has 1 to `count`. Two
/// environment variables change that:
/// - `TEST_PART=P` keeps only the seeds with the same last digit as P. It is 0 by default.
/// - `TEST_SEEDS=N` selects 1 to N, and overrides `TEST_PART`.
pub(crate) fn seeds(count: u32) -> Vec<u64> {
    let requested = number("TEST_SEEDS");
    let part = number("TEST_PART").filter(|_| requested.is_none());
    let is_played = |seed: &u32| part.is_none_or(|part| seed % PARTS == part % PARTS);
    (1..=requested.unwrap_or(count)).filter(is_played).map(u64::from).collect()
}

/// The proptest settings for a test whose full run has `count` cases.
pub(crate) fn cases(count: u32) -> Config {
    Config::with_cases(if number("TEST_PART").is_some() { count.div_ceil(PARTS) } else { count })
}

#[expect(clippy::disallowed_methods, reason = "it selects tests, and the core never sees it")]
fn number(variable: &str) -> Option<u32> {
    std::env::var(variable).ok()?.parse().ok()
}
