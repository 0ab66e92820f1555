//! Renumbers the Lamport clocks that are too large for TLC. The specification only compares clocks
//! and increments them, so it is enough to preserve their order, and which clocks differ by one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Smaller clocks keep their numbers. No traced run makes so many writes.
const LARGE_CLOCK_MIN: u64 = 1_000_000_000;

/// The JSON pointers of the clocks in a step.
const CLOCK_FIELDS: [&str; 3] = ["/clock", "/through", "/version/0"];

pub(super) fn renumber(steps: &mut [Value]) {
    let fields = steps.iter().flat_map(|step| CLOCK_FIELDS.map(|field| step.pointer(field)));
    let clocks: BTreeSet<u64> = fields.flatten().filter_map(Value::as_u64).collect();
    let mut numbers = BTreeMap::new();
    let mut previous_clock = LARGE_CLOCK_MIN;
    let mut number = LARGE_CLOCK_MIN;
    for clock in clocks.range(LARGE_CLOCK_MIN..).copied() {
        number += (clock - previous_clock).min(2);
        numbers.insert(clock, number);
        previous_clock = clock;
    }
    for step in steps {
        for field in CLOCK_FIELDS {
            if let Some(value) = step.pointer_mut(field)
                && let Some(number) = value.as_u64().and_then(|clock| numbers.get(&clock))
            {
                *value = Value::from(*number);
            }
        }
    }
}
