//! Prints the concurrent values of a key in causal mode.

use std::time::{Duration, SystemTime};

use distdb_protocol::ops::conflict::Sibling;
use distdb_protocol::ops::reply;

use crate::error::CliError;
use crate::output::answer::{self, CommandOutput, PrintableAnswer, TextOutput};

/// Returns the elements of a set without duplicates, sorted by their bytes.
pub(crate) fn elements(siblings: &[Sibling]) -> Result<Vec<Vec<u8>>, CliError> {
    let mut values = siblings.iter().map(value).collect::<Result<Vec<_>, _>>()?;
    values.sort();
    values.dedup();
    Ok(values)
}

fn value(sibling: &Sibling) -> Result<Vec<u8>, CliError> {
    Ok(answer::value(&sibling.value, &sibling.value_b64)?.unwrap_or_default())
}

/// Formats one line for each of a key's concurrent values (siblings): the value, and the id and
/// time of its write. If the key has a single value, the node sends no id or time, so dashes are
/// printed instead.
pub(crate) fn shown(reply: reply::Get) -> Result<CommandOutput<reply::Get>, CliError> {
    let lines = match &reply.item {
        Some(item) if reply.siblings.is_empty() => {
            let value = answer::of(item)?;
            vec![vec![value, b"-".to_vec(), b"-".to_vec()]]
        }
        Some(_) | None => reply.siblings.iter().map(cells).collect::<Result<_, _>>()?,
    };
    let exit = reply.exit();
    Ok(CommandOutput::new(TextOutput::Cells(lines), reply).or(false, exit))
}

fn cells(sibling: &Sibling) -> Result<Vec<Vec<u8>>, CliError> {
    let dot = sibling.dot().to_string();
    let time = format_time(sibling.time_ms);
    Ok(vec![value(sibling)?, dot.into_bytes(), time.into_bytes()])
}

/// The last millisecond of the year 9999. RFC 3339 can't express later times.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Formats a time in RFC 3339, capped at the year 9999.
fn format_time(unix_ms: u64) -> String {
    let since = Duration::from_millis(unix_ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + since).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(values: &[&str]) -> Vec<Sibling> {
        let sibling = |(counter, value): (usize, &&str)| {
            let json = serde_json::json!({
                "value": value, "node": "000000000000001a", "counter": counter, "time_ms": 0
            });
            serde_json::from_value(json).unwrap()
        };
        values.iter().enumerate().map(sibling).collect()
    }

    #[test]
    fn an_element_that_was_added_twice_is_in_the_set_once() {
        let elements = elements(&set(&["b", "a", "b"])).unwrap();
        assert_eq!(elements, [b"a", b"b"]);
    }

    #[test]
    fn a_time_is_spelled_whatever_it_is() {
        assert_eq!(format_time(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert_eq!(format_time(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
