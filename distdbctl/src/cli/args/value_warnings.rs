//! Warnings about values that are valid, but may have been meant differently.

use clap::{Arg, ArgMatches, Command};
use distdb_input::time::Clock;
use distdb_input::variables::Variables;
use distdb_input::{duration, flags};

/// A duration without a unit counts as seconds. If an argument that is usually below a second gets
/// such a number, and it is at least this large, distdbctl warns that the user probably meant
/// milliseconds.
const BARE_SECONDS_MIN: u64 = 10;

/// Returns the warnings about the values in a command line that `definition` has parsed.
pub(super) fn of(definition: &Command, matches: &ArgMatches, variables: &Variables) -> Vec<String> {
    flags::doubts(definition, matches, variables, &of_value)
}

fn of_value(arg: &Arg, text: &str) -> Vec<String> {
    let is_short = || {
        let is_fault = arg.is_positional() && arg.get_id() == "duration";
        is_fault
            || arg
                .get_default_values()
                .iter()
                .any(|default| default.as_encoded_bytes().ends_with(b"ms"))
    };
    match arg.get_value_names().and_then(|names| names.first()).map(clap::builder::Str::as_str) {
        Some("WHEN") => Clock::system().read(text).map(|parsed| parsed.doubts).unwrap_or_default(),
        Some("OFFSET" | "AGE:STEP,...") => {
            text.split([',', ':']).filter_map(duration::months_doubt).collect()
        }
        Some("DURATION") if is_short() => {
            Vec::from_iter(duration::milliseconds_doubt(text, BARE_SECONDS_MIN))
        }
        Some(_) | None => Vec::new(),
    }
}
