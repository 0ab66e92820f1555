//! How much of a long random test is played: a fifth if `TEST_PART` is a number, as under
//! `make test`, and otherwise all.

use proptest::test_runner::Config;

const PARTS: u32 = 5;

/// The seeds to play of a test that has `count` in all.
pub(crate) fn seeds(count: u32) -> Vec<u64> {
    let is_played = |seed: &u32| part().is_none_or(|part| seed % PARTS == part % PARTS);
    (1..=count).filter(is_played).map(u64::from).collect()
}

/// The settings of a property test that has `count` cases in all. Each run draws new cases.
pub(crate) fn cases(count: u32) -> Config {
    Config::with_cases(if part().is_some() { count.div_ceil(PARTS) } else { count })
}

fn part() -> Option<u32> {
    std::env::var("TEST_PART").ok()?.parse().ok()
}
