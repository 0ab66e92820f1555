use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;

/// POSIX zone rules, which need no time zone database. They include half-hour offsets, the southern
/// hemisphere, and zones without abbreviations.
const RULES: [&str; 9] = [
    BERLIN,
    "UTC0",
    "GMT0BST,M3.5.0/1,M10.5.0",
    "CST6CDT,M3.2.0,M11.1.0",
    "CST-8",
    "IST-5:30",
    "NST3:30NDT,M3.2.0,M11.1.0",
    "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0",
    "<-03>3",
];

const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

/// Timestamp formats that include a zone, each with its resolution in milliseconds.
const ZONED: [(&str, i64); 19] = [
    ("%a %b %e %H:%M:%S %Z %Y", 1_000),                  // date
    ("%a %b %e %I:%M:%S %p %Z %Y", 1_000),               // date, in en_US
    ("%a %d %b %Y %I:%M:%S %p %Z", 1_000),               // the same, of earlier versions
    ("%a, %d %b %Y %H:%M:%S %z", 1_000),                 // date -R
    ("%Y-%m-%dT%H:%M%:z", 60_000),                       // date -Im
    ("%Y-%m-%dT%H:%M:%S%:z", 1_000),                     // date -Is
    ("%Y-%m-%dT%H:%M:%S,%9f%:z", 1),                     // date -Ins
    ("%Y-%m-%d %H:%M:%S%:z", 1_000),                     // date --rfc-3339=seconds
    ("%Y-%m-%d %H:%M:%S.%9f%:z", 1),                     // date --rfc-3339=ns
    ("@%s.%9f", 1),                                      // date +@%s.%N
    ("%a %Y-%m-%d %H:%M:%S %Z", 1_000),                  // systemctl, journalctl -o short-full
    ("%Y-%m-%dT%H:%M:%S.%6f%z", 1),                      // journalctl -o short-iso-precise
    ("%Y-%m-%d %H:%M:%S.%9f %z", 1),                     // stat, ls --full-time
    ("%a %b %-d %H:%M:%S %Y %z", 1_000),                 // git log
    ("%Y-%m-%d %H:%M:%S.%3f %z %Z m=+0.0012", 1),        // Go
    ("%a %b %d %Y %H:%M:%S GMT%z (Some Time)", 1_000),   // JavaScript
    ("[%d/%b/%Y:%H:%M:%S %z]", 1_000),                   // nginx, Apache
    ("%Y%m%dT%H%M%S%z", 1_000),                          // ISO 8601, basic
    ("%A, %B %-d, %Y at %-I:%M:%S\u{202f}%p %Z", 1_000), // macOS
];

/// Timestamp formats without a zone, each with its resolution in milliseconds.
const UNZONED: [(&str, i64); 5] = [
    ("%b %d %H:%M:%S", 1_000), // journalctl, syslog
    ("%b %d %H:%M:%S.%6f", 1), // journalctl -o short-precise
    ("%Y-%m-%d %H:%M", 60_000),
    ("%Y/%m/%d %H:%M:%S", 1_000),
    ("%d.%m.%Y %H:%M:%S", 1_000),
];

#[test]
fn any_instant_printed_in_any_zone_is_read_as_itself() {
    let seed = std::env::var("SEED").map_or(34, |seed| seed.parse().unwrap());
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let named = jiff::tz::db().available().filter_map(|name| TimeZone::get(name.as_str()).ok());
    let ruled =
        RULES.iter().cycle().take(20 * RULES.len()).map(|rule| TimeZone::posix(rule).unwrap());
    for zone in ruled.chain(named) {
        let mut draw = |count: u64| i64::try_from(rng.next_u64() % count).unwrap();
        let anywhere = Timestamp::from_millisecond(1_600_000_000_000 + draw(1 << 39)).unwrap();
        // Half of the instants are within two hours of a daylight saving change.
        let change = zone.following(anywhere).next().filter(|_| draw(2) == 0);
        let near =
            change.map(|change| change.timestamp().as_millisecond() + draw(14_400_000) - 7_200_000);
        let instant = near.map_or(anywhere, |ms| Timestamp::from_millisecond(ms).unwrap());
        let now = Timestamp::from_millisecond(instant.as_millisecond() + draw(1 << 34)).unwrap();
        let here = Clock { now, local: Ok(zone.clone()) };
        check_formats(&here, instant, &zone, &format!("SEED={seed}"));
    }
}

/// Checks that `instant`, printed in each format, is read back correctly. `here` is a clock in
/// `zone`. A clock in another zone may refuse an abbreviation, but must never misread one.
fn check_formats(here: &Clock, instant: Timestamp, zone: &TimeZone, rerun: &str) {
    let elsewhere = Clock { local: Ok(TimeZone::UTC), ..here.clone() };
    let zoned = instant.to_zoned_datetime(zone.clone());
    let is_twice = zone.to_ambiguous_timestamp(zoned.datetime()).is_ambiguous();
    let check = |clock: &Clock, text: &str, step: i64, excuse: Option<&str>| {
        let unix_ms = u64::try_from(instant.as_millisecond() / step * step).unwrap();
        match clock.read(text) {
            Err(why) if excuse.is_some_and(|part| why.contains(part)) => {}
            read => assert_eq!(read, Ok(unix_ms), "{text}; {rerun}"),
        }
    };
    for (format, step) in ZONED {
        let text = zoned.strftime(format).to_string();
        check(here, &text, step, (is_twice && format.contains("%Z")).then_some("twice"));
        check(&elsewhere, &text, step, format.contains("%Z").then_some("several zones"));
    }
    for (format, step) in UNZONED {
        check(
            here,
            &format!("{} local", zoned.strftime(format)),
            step,
            is_twice.then_some("twice"),
        );
    }
    if let Some(name) = zone.iana_name().filter(|name| name.contains('/')) {
        check(&elsewhere, &zoned.to_string(), 1, None);
        check(&elsewhere, &format!("{} {name}", zoned.datetime()), 1, is_twice.then_some("twice"));
    }
    // The formats that distdb itself prints: in the history, the daemon's log, the name of a
    // backup, and JSON.
    let file = format!("dir/{}_17.backup", format!("{instant:.3}").replace(':', "-"));
    let unix_ms = instant.as_millisecond().to_string();
    for text in [format!("{instant:.3}"), format!("{instant:.6}"), file, unix_ms] {
        check(here, &text, 1, None);
    }
}

#[test]
fn typed_times_are_read() {
    for (text, right) in [
        ("2026-12-26 02:49:24 local", "2026-12-26T01:49:24Z"),
        ("2026-12-26 02:49:24.123456789+01:00", "2026-12-26T01:49:24.123Z"),
        ("2026-12-26 02:49:24 utc\r", "2026-12-26T02:49:24Z"),
        ("2026-12-26t02:49z", "2026-12-26T02:49:00Z"),
        ("2026-12-26T02-05:00", "2026-12-26T07:00:00Z"),
        ("2026-12-26 2:49 UTC+1", "2026-12-26T01:49:00Z"),
        ("2026-12-26 02:49 \u{2212}05:00", "2026-12-26T07:49:00Z"),
        ("2026-07-01 LOCAL", "2026-06-30T22:00:00Z"),
        ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00Z"),
        ("2026-10-25 02:30 CET", "2026-10-25T01:30:00Z"),
        ("2016-12-31T23:59:60Z", "2016-12-31T23:59:59Z"),
        ("December 1st, 2026 12 a.m. EST", "2026-12-01T05:00:00Z"),
        ("Dec 31 12:00 local", "2025-12-31T11:00:00Z"),
        ("yesterday 3pm local", "2026-12-25T14:00:00Z"),
        ("today midnight local", "2026-12-25T23:00:00Z"),
        ("\"09:15 local\"", "2026-12-26T08:15:00Z"),
        ("Now", "2026-12-26T12:00:00Z"),
        ("10 min ago", "2026-12-26T11:50:00Z"),
        ("An hour AGO", "2026-12-26T11:00:00Z"),
        ("2.hours.ago", "2026-12-26T10:00:00Z"),
        ("-1.5h", "2026-12-26T10:30:00Z"),
        ("Yesterday", "2026-12-25T12:00:00Z"),
        ("yesterday UTC", "2026-12-25T00:00:00Z"),
        ("@1795629846097", "2026-11-25T18:04:06.097Z"),
        ("@1.5", "1970-01-01T00:00:01.5Z"),
    ] {
        assert_eq!(read(text), right, "{text}");
    }
}

#[test]
fn a_time_without_a_zone_is_read_only_where_local_time_is_utc() {
    let why = berlin().read("2026-12-26 02:49:24").unwrap_err();
    for spelling in ["2026-12-26T02:49:24Z", "2026-12-26T02:49:24+01:00", "' local'"] {
        assert!(why.contains(spelling), "{why}");
    }
    let in_utc = Clock { local: Ok(TimeZone::UTC), ..berlin() };
    assert_eq!(in_utc.read("2026-12-26 02:49:24"), Ok(1_798_253_364_000));
}

#[test]
fn a_revision_that_looks_like_a_unix_time_gets_a_hint() {
    assert!(berlin().revision_hint(1_795_629_846).unwrap().contains("@1795629846"));
    assert_eq!([17, 1 << 32].map(|revision| berlin().revision_hint(revision)), [None, None]);
}

#[test]
fn a_refusal_says_what_to_type() {
    for (text, part) in [
        ("2026-10-25 02:30 local", "02:30:00+02:00 for the first, or 2026-10-25T02:30:00+01:00"),
        ("2026-03-29 02:30 local", "never occurs"),
        ("2026-07-01 12:00 CET", "2026-07-01T12:00:00+02:00"),
        ("2026-12-01 12:00 CST", "-06:00 or +08:00"),
        ("2026-12-01 12:00 Mars/Olympus", "offset"),
        ("01/02/2026 12:00", "YYYY-MM-DD"),
        ("2026-02-30", "no such date"),
        ("Mon 2026-12-26", "Saturday"),
        ("1960-01-01T00:00:00Z", "1970"),
        ("2026-12-26", "2026-12-26T00:00:00+01:00"),
        ("2026-10-25 02:30", "twice"),
        ("1M ago", "1m for minutes"),
        ("2026-12-26T13:00Z", "in the future"),
        ("9999-12-31T23:59:59Z", "'now'"),
        ("10 min", "'10 min ago'"),
        ("1795629846", "@1795629846"),
    ] {
        let why = berlin().read(text).expect_err(text);
        assert!(why.contains(part), "{text}: {why}");
    }
}

#[test]
fn no_part_of_a_text_is_skipped() {
    let texts = "|@|@-1|@1.é|ago|5 ago|-5|2026|2026-12|Dec 2026|monday|26.12.26|25:00|13:00 pm|1:5|\
                 2026-12-26-02:49|2026-12-26_02-05|2026-12-26 -1h|2026-12-26 12:00 -10 min|\
                 12:00 CET-1|12:00Z+01:00|12:00 +01 +02|12:00 +01:60|12:00 13:00|12:00 (CET)|\
                 yesterday 2026-12-26|2026-12-26 12:00 or so|é|12:00 €";
    for text in texts.split('|') {
        assert!(berlin().read(text).is_err(), "{text:?}");
    }
}

#[test]
fn an_unknown_local_zone_is_never_taken_for_utc() {
    let clock = Clock { local: Err("it is unknown".to_owned()), ..berlin() };
    assert_eq!(clock.read("2026-12-26 02:49 local"), Err("it is unknown".to_owned()));
    assert!(clock.read("2026-12-26 02:49").unwrap_err().ends_with("it is unknown"));
    assert_eq!(clock.read("2026-12-26 02:49 CET"), berlin().read("2026-12-26T01:49Z"));
}

fn berlin() -> Clock {
    let now = "2026-12-26T12:00:00Z".parse().unwrap();
    Clock { now, local: Ok(TimeZone::posix(BERLIN).unwrap()) }
}

/// Parses `text` with a clock in Berlin, and returns the instant.
fn read(text: &str) -> String {
    let unix_ms = berlin().read(text).unwrap_or_else(|error| panic!("{text}: {error}"));
    to_timestamp(unix_ms).unwrap().to_string()
}
