//! Parses durations such as `250ms`, `1.5h`, `1m30s`, `5 Minutes`, or a bare number of seconds.

use std::time::Duration;

const EXPECTED: &str = "expected a duration such as 5, 5s, 250ms, 2m or 1h";

/// Parses a duration such as `250ms` or `1m30s`. A bare number means seconds, as it does for
/// timeout(1) and flock(1).
///
/// Units ignore case, except for `M`, which other programs read as minutes or as months. It is
/// accepted only next to a capital `H` or `S`, as in `1H30M`, where it means minutes.
///
/// # Errors
///
/// Returns a message for the user that says which forms are accepted.
pub fn read(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    if is_number(text) {
        let seconds = text.parse().ok();
        let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        return duration.ok_or_else(|| EXPECTED.to_owned());
    }
    if text.contains(',') {
        return Err(format!("{EXPECTED}, without a comma; a fraction is written 1.5s"));
    }
    let terms = terms(text).ok_or(EXPECTED)?;
    let is_clock_style = terms.iter().any(|term| term.unit.starts_with(['H', 'S']));
    let mut plain = String::new();
    for DurationPart { number, unit } in &terms {
        if *unit == "M" && !is_clock_style {
            return Err(format!("M is ambiguous; write {number}m for minutes, or {number}months"));
        }
        let unit = unit.to_lowercase();
        plain += &format!("0{number}{} ", humantime_unit(&unit));
    }
    humantime::parse_duration(&plain).map_err(|_| EXPECTED.to_owned())
}

/// Returns the number of seconds if `text` is a whole number without a unit.
pub fn bare_seconds(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// Builds the error message for a bare number that would mean seconds, but may be meant in `unit`,
/// such as `ms`.
pub fn missing_unit(number: u64, unit: &str) -> String {
    format!("the number needs a unit; write {number}{unit}, or {number}s for seconds")
}

/// Checks the value of a setting that is usually below a second.
///
/// # Errors
///
/// Fails if `text` is a bare number of at least `seconds_min`, which probably means milliseconds.
pub fn check_unit(text: &str, seconds_min: u64) -> Result<(), String> {
    match bare_seconds(text) {
        Some(number) if number >= seconds_min => Err(missing_unit(number, "ms")),
        Some(_) | None => Ok(()),
    }
}

/// Builds the error message for a duration that is out of range. The message is `rule`, plus a hint
/// if `text` is a bare number.
pub fn refusal(text: &str, rule: &str) -> String {
    match bare_seconds(text) {
        Some(number @ 1..) => {
            format!("{rule}; a number alone means seconds, so write {number}ms for milliseconds")
        }
        Some(0) | None => rule.to_owned(),
    }
}

/// One term of a duration, such as `30s` in `1m30s`.
struct DurationPart<'a> {
    number: String,
    unit: &'a str,
}

fn terms(text: &str) -> Option<Vec<DurationPart<'_>>> {
    let mut terms = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(rest.find(char::is_alphabetic)?);
        let (unit, after) =
            after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
        // Allow spaces within a duration's number only as thousands separators, as in `1 000ms`.
        // Otherwise `1 30m` would be read as 130 minutes.
        let groups: Vec<_> = number.split_whitespace().collect();
        let number = groups.concat();
        if !is_number(&number) || groups.iter().skip(1).any(|group| group.len() != 3) {
            return None;
        }
        terms.push(DurationPart { number, unit });
        rest = after;
    }
    Some(terms)
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// Translates the spellings of a unit that `humantime` does not know to one that it does.
fn humantime_unit(unit: &str) -> &str {
    match unit {
        "milliseconds" | "millisecond" | "msecs" => "ms",
        "microseconds" | "microsecond" | "usecs" | "\u{3bc}s" => "us",
        "nanoseconds" | "nanosecond" | "nsecs" => "ns",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_are_read() {
        for (texts, ms) in [
            (["90", "90s", "90S", "90 Seconds", "1m30s", "1m 30s", "1.5min", "1M30S"], 90_000),
            (["0.5", ".5", ".5s", "500ms", "500MS", "500 milliseconds", " +0.5\r", "0.50s"], 500),
            (
                ["5400", "1.5h", "1.5H", "1H30M", "1h30m", "90 MIN", "5 400s", "1 hour 30m"],
                5_400_000,
            ),
        ] {
            for text in texts {
                assert_eq!(read(text), Ok(Duration::from_millis(ms)), "{text:?}");
            }
        }
    }

    #[test]
    fn what_distdb_prints_is_read() {
        for ms in [0, 1, 999, 61_001, 86_400_000, 40_000_000_123] {
            let duration = Duration::from_millis(ms);
            assert_eq!(read(&humantime::format_duration(duration).to_string()), Ok(duration));
        }
    }

    #[test]
    fn a_capital_m_is_refused_with_both_spellings() {
        assert_eq!(read("5months"), Ok(Duration::from_secs(5 * 2_630_016)));
        for text in ["5M", "5 M", "1h5M"] {
            let why = read(text).unwrap_err();
            assert!(why.contains("5m for minutes") && why.contains("5months"), "{why}");
        }
    }

    #[test]
    fn what_is_unclear_is_refused() {
        let bad =
            ["", ".", "s", "-1", "1.2.3", "1e3", "inf", "1,5s", "1 30m", "1m30", "1D5M", "5x"];
        for text in bad.into_iter().chain(["5 seconds ago", "1:30", "99999999999999999999"]) {
            assert!(read(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_large_number_needs_a_unit_where_milliseconds_are_usual() {
        let why = check_unit("1000", 50).unwrap_err();
        assert!(why.contains("1000ms") && why.contains("1000s"), "{why}");
        for text in ["5", "1000s", "1000ms"] {
            assert_eq!(check_unit(text, 50), Ok(()));
        }
    }
}
