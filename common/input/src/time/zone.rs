//! Converts a local time in a named time zone to an instant.

use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ToSpan};

/// The time zone abbreviations, each with its possible offsets from UTC in minutes. An ambiguous
/// abbreviation, such as `IST`, is accepted only if this machine's own time zone uses it.
#[rustfmt::skip]
const ABBREVIATIONS: &[(&str, &[i32])] = &[
    ("UTC", &[0]), ("UT", &[0]), ("UCT", &[0]), ("GMT", &[0]), ("WET", &[0]), ("WEST", &[60]),
    ("BST", &[60]), ("CET", &[60]), ("CEST", &[120]), ("MET", &[60]), ("MEST", &[120]),
    ("MEZ", &[60]), ("MESZ", &[120]), ("EET", &[120]), ("EEST", &[180]), ("MSK", &[180]),
    ("WAT", &[60]), ("CAT", &[120]), ("SAST", &[120]), ("EAT", &[180]), ("IDT", &[180]),
    ("IST", &[330, 60, 120]), ("PKT", &[300]), ("WIB", &[420]), ("WITA", &[480]), ("WIT", &[540]),
    ("HKT", &[480]), ("JST", &[540]), ("KST", &[540]), ("ChST", &[600]), ("AWST", &[480]),
    ("ACST", &[570]), ("ACDT", &[630]), ("AEST", &[600]), ("AEDT", &[660]), ("NZST", &[720]),
    ("NZDT", &[780]), ("NST", &[-210]), ("NDT", &[-150]), ("AST", &[-240]), ("ADT", &[-180]),
    ("EST", &[-300]), ("EDT", &[-240]), ("CST", &[-360, 480, -300]), ("CDT", &[-300, -240]),
    ("MST", &[-420]), ("MDT", &[-360]), ("PST", &[-480, 480]), ("PDT", &[-420]),
    ("AKST", &[-540]), ("AKDT", &[-480]), ("HST", &[-600]), ("HDT", &[-540]), ("SST", &[-660]),
];

/// Returns the time zone of this process. If none is configured, that is UTC, as in the C library.
pub(super) fn local() -> Result<TimeZone, String> {
    TimeZone::try_system().or_else(|_| {
        let name = std::env::var("TZ").unwrap_or_default();
        if name.is_empty() || is_utc(name.trim_start_matches(':')) {
            return Ok(TimeZone::UTC);
        }
        Err(format!("the zone TZ={name} is unknown; {NO_DATABASE}"))
    })
}

const NO_DATABASE: &str = "write an offset such as +01:00, or install tzdata if it is missing";

pub(super) fn is_utc(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    ["UTC", "GMT", "UT"].contains(&name.strip_prefix("ETC/").unwrap_or(&name))
}

/// Whether a word looks like a zone's name or is a known abbreviation. The time zone database is
/// not consulted.
pub(super) fn is_name(word: &str) -> bool {
    word.contains('/') || offsets_of(word).is_some()
}

/// Looks up a time zone by its abbreviation (`CEST`) or its name (`Europe/Berlin`).
///
/// An abbreviation such as `IST` can mean several zones. If this machine's zone, `local`, goes by
/// that abbreviation at the date and time `typed`, the local meaning wins.
pub(super) fn named(
    name: &str,
    typed: DateTime,
    local: Option<&TimeZone>,
) -> Result<TimeZone, String> {
    if is_utc(name) {
        return Ok(TimeZone::UTC);
    }
    if let Some(local) = local {
        let is_named = |at| local.to_offset_info(at).abbreviation().eq_ignore_ascii_case(name);
        let instants = instants(typed, local);
        match instants.iter().filter(|at| is_named(**at)).collect::<Vec<_>>()[..] {
            [] => {}
            [at] => return Ok(TimeZone::fixed(local.to_offset(*at))),
            [..] => return Ok(local.clone()),
        }
        // Refuse a local abbreviation from the wrong season. For example, a user in Berlin types
        // `CET` with a date in July, when `CEST` applies. It is unclear which of the two offsets is
        // meant.
        let seasons =
            [-6, -3, 3, 6].map(|count| local.to_timestamp(typed.saturating_add(count.months())));
        if seasons.into_iter().flatten().any(is_named) {
            let spelling = spelling(to_instant(typed, local)?, local);
            return Err(format!(
                "{name} is not the local time zone at that time; write {spelling} for local time, \
                 or another offset"
            ));
        }
    }
    let offset = |minutes: &i32| Offset::from_seconds(minutes * 60).expect("it is below a day");
    match offsets_of(name) {
        Some([minutes]) => Ok(TimeZone::fixed(offset(minutes))),
        Some(several) => {
            let offsets: Vec<_> =
                several.iter().map(|minutes| format_offset(offset(minutes))).collect();
            Err(format!("several zones are called {name}; write {} instead", offsets.join(" or ")))
        }
        None => {
            TimeZone::get(name).map_err(|_| format!("the zone {name} is unknown; {NO_DATABASE}"))
        }
    }
}

/// Converts a wall-clock time in `zone` to an instant. Fails if that time occurs twice or never.
pub(super) fn to_instant(typed: DateTime, zone: &TimeZone) -> Result<Timestamp, String> {
    let written = |offset| format!("{typed}{}", format_offset(offset));
    match zone.to_ambiguous_timestamp(typed).offset() {
        AmbiguousOffset::Unambiguous { offset } => {
            // Saturate instead of failing, because people write 9999-12-31 to mean "the latest".
            Ok(offset.to_timestamp(typed).unwrap_or(Timestamp::MAX))
        }
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "that time occurs twice, because the clocks go back; write {} for the first, or {} \
             for the second",
            written(before),
            written(after),
        )),
        AmbiguousOffset::Gap { before, after } => Err(format!(
            "that time never occurs, because the clocks go forward; write {} or {}",
            written(before),
            written(after),
        )),
    }
}

/// Formats an instant as the wall-clock time in `zone`, followed by the UTC offset.
pub(super) fn spelling(instant: Timestamp, zone: &TimeZone) -> String {
    format!("{}{}", zone.to_datetime(instant), format_offset(zone.to_offset(instant)))
}

/// Returns the instants that have the wall-clock time `typed` in `zone`: none, one or two.
fn instants(typed: DateTime, zone: &TimeZone) -> Vec<Timestamp> {
    let offsets = match zone.to_ambiguous_timestamp(typed).offset() {
        AmbiguousOffset::Unambiguous { offset } => vec![offset],
        AmbiguousOffset::Fold { before, after } => vec![before, after],
        AmbiguousOffset::Gap { .. } => Vec::new(),
    };
    offsets.into_iter().filter_map(|offset| offset.to_timestamp(typed).ok()).collect()
}

fn offsets_of(abbreviation: &str) -> Option<&'static [i32]> {
    let found = ABBREVIATIONS.iter().find(|(name, _)| name.eq_ignore_ascii_case(abbreviation));
    found.map(|(_, minutes)| *minutes)
}

/// Formats an offset as `+01:00`. jiff alone would omit the minutes of a whole hour.
fn format_offset(offset: Offset) -> String {
    let text = offset.to_string();
    if text.contains(':') { text } else { text + ":00" }
}
