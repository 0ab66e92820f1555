//! Parses durations such as `250ms`, `1.5h`, `1m30s`, `5 Minutes`, or a bare number of seconds.

use std::time::Duration;

const EXPECTED: &str = "expected a duration such as 5, 5s, 250ms, 2m or 1h";

/// Parses a duration such as `250ms` or `1m30s`. A bare number means seconds, as it does for
/// timeout(1) and flock(1).
///
/// Units ignore case, except for `M`. `1M` is one month, and [`months_doubt`] returns a warning for
/// it. Next to a capital `H` or `S`, as in `1H30M`, it means minutes.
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
    let capital_m = capital_m(&terms);
    let mut plain = String::new();
    for DurationPart { number, unit } in &terms {
        let unit = match *unit {
            "M" => capital_m.ok_or("M is ambiguous here; write m for minutes, or months")?.into(),
            other => other.to_lowercase(),
        };
        plain += &format!("0{number}{} ", humantime_unit(&unit));
    }
    humantime::parse_duration(&plain).map_err(|_| EXPECTED.to_owned())
}

/// Returns a warning if `text` has a capital `M` that [`read`] interprets as months, since the user
/// may have meant minutes.
pub fn months_doubt(text: &str) -> Option<String> {
    let terms = terms(text.trim().trim_start_matches(['+', '-']))?;
    let number = &terms.iter().find(|term| term.unit == "M")?.number;
    (capital_m(&terms) == Some("months")).then(|| {
        format!(
            "{number}M means {number} months; write {number}m for minutes, or {number}months if \
             that is intended"
        )
    })
}

/// Returns the number of seconds if `text` is a whole number without a unit.
pub fn bare_seconds(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// Builds the warning for a bare number that was read as seconds, but was probably meant in `unit`,
/// such as `ms`.
pub fn unit_doubt(seconds: u64, unit: &str) -> String {
    format!(
        "a number alone means seconds, so this is {}; write {seconds}{unit}, or {seconds}s if \
         that is intended",
        humantime::format_duration(Duration::from_secs(seconds)),
    )
}

/// Returns a warning if `text` is a bare number of at least `seconds_min`. Use it for settings that
/// are usually below a second, where the user probably meant milliseconds.
pub fn milliseconds_doubt(text: &str, seconds_min: u64) -> Option<String> {
    bare_seconds(text)
        .filter(|seconds| *seconds >= seconds_min)
        .map(|seconds| unit_doubt(seconds, "ms"))
}

/// Builds the error message for a duration that is out of range. The message is `rule`, plus a hint
/// if `text` has a bare number or an `M` that may have been misread.
pub fn refusal(text: &str, rule: &str) -> String {
    let bare = bare_seconds(text).filter(|seconds| *seconds > 0).map(|number| {
        format!("a number alone means seconds, so write {number}ms for milliseconds")
    });
    months_doubt(text).or(bare).map_or_else(|| rule.to_owned(), |why| format!("{rule}; {why}"))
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

/// Returns the unit that a capital `M` in a duration stands for:
/// - `"months"` if no other unit has a capital, as in `1M2d`.
/// - `"m"` (minutes) next to a capital `H` or `S`, as in `1H30M`.
/// - `None` otherwise, because the `M` is ambiguous.
fn capital_m(terms: &[DurationPart<'_>]) -> Option<&'static str> {
    let mut others = terms.iter().map(|term| term.unit).filter(|unit| *unit != "M");
    if !others.clone().any(|unit| unit.contains(char::is_uppercase)) {
        return Some("months");
    }
    others.any(|unit| unit.starts_with(['H', 'S'])).then_some("m")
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
                assert_eq!(months_doubt(text), None, "{text:?}");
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
    fn a_capital_m_stays_months_and_is_doubted() {
        assert_eq!(read("5M"), Ok(Duration::from_secs(5 * 2_630_016)));
        assert_eq!(read("5months"), read("5M"));
        assert_eq!(months_doubt("5months"), None);
        for text in ["5M", "5 M", "1h5M", "-5M"] {
            let warning = months_doubt(text).unwrap();
            assert!(warning.contains("5m for minutes") && warning.contains("5months"), "{warning}");
        }
        assert!(refusal("30M", "too long").contains("30m for minutes"));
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
    fn a_large_number_alone_may_be_of_milliseconds() {
        let warning = milliseconds_doubt("1000", 50).unwrap();
        assert!(
            ["16m 40s", "1000ms", "1000s"].iter().all(|part| warning.contains(part)),
            "{warning}"
        );
        assert_eq!(
            ["5", "1000s", "1000ms"].map(|text| milliseconds_doubt(text, 50)),
            [None, None, None]
        );
    }
}
