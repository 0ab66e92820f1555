//! Parses points in time, as people type them and as distdb, date(1), journalctl and logs print
//! them.
//!
//! A time without a zone is accepted only if UTC and the local zone give the same instant. A local
//! time that occurs twice or never, because of a daylight saving change, is refused. So is a time
//! in the future, because every time selects a past state.

mod fields;
mod zone;

use std::time::Duration;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

use crate::duration;
use crate::time::fields::{ParsedZone, TimestampFields};

const EXPECTED: &str = "expected a time such as '10 min ago', '2026-01-31 12:00 local', \
                        2026-01-31T12:00:00Z, @SECONDS or the output of date -Is";

/// A time may be this far in the future, because the node that printed it may have
/// a clock that is ahead of this machine's.
const CLOCK_SKEW_MS: u64 = 2_000;

const DAY_MS: u64 = 24 * 3_600 * 1_000;

/// A parser for points in time. It holds the current time and the local zone, which relative times
/// such as `10 min ago` need.
#[derive(Debug, Clone)]
pub struct Clock {
    now: Timestamp,
    /// The local time zone, or a message that explains why it is unknown.
    local: Result<TimeZone, String>,
}

impl Clock {
    /// Returns a clock with this machine's current time, and the zone from `TZ` or
    /// `/etc/localtime`.
    pub fn system() -> Self {
        Self { now: Timestamp::now(), local: zone::local() }
    }

    /// Parses a point in time into Unix milliseconds. Fractions of a millisecond are dropped.
    ///
    /// # Errors
    ///
    /// Returns a message for the user that says what is wrong, and what to type instead.
    pub fn read(&self, text: &str) -> Result<u64, String> {
        let text = text.trim().trim_matches(['"', '\'']).trim().replace('\u{2212}', "-");
        let unix_ms = if let Some(unix_ms) = self.bare_milliseconds(text.trim_start_matches('@')) {
            unix_ms
        } else if let Some(seconds) = text.strip_prefix('@') {
            since_epoch(seconds).ok_or(EXPECTED)?
        } else if text.eq_ignore_ascii_case("now") {
            self.now_ms()
        } else if text.eq_ignore_ascii_case("yesterday") {
            self.now_ms().checked_sub(DAY_MS).ok_or(BEFORE_1970)?
        } else if let Some(age) = age(&text) {
            self.before(duration::read(&age)?).ok_or(BEFORE_1970)?
        } else {
            let fields = TimestampFields::read(without_file_name(&text));
            let fields = fields.map_err(|why| why.unwrap_or_else(|| expected(&text)))?;
            u64::try_from(self.instant(&fields)?.as_millisecond()).map_err(|_| BEFORE_1970)?
        };
        if unix_ms > self.now_ms() + CLOCK_SKEW_MS {
            return Err(format!(
                "that is in the future: it is {:.0} on this machine; write 'now' for the latest \
                 state, or give a revision",
                self.now
            ));
        }
        Ok(unix_ms)
    }

    /// Parses a plain number as a Unix time in milliseconds, such as `1767225600000`. Returns
    /// `None` if the time is more than a year ahead, or if the number has fewer than 13 digits and
    /// so could be a revision number.
    pub fn bare_milliseconds(&self, text: &str) -> Option<u64> {
        let plausible = 10_u64.pow(12)..self.now_ms() + 366 * DAY_MS;
        text.trim().parse().ok().filter(|ms| plausible.contains(ms))
    }

    /// Returns a hint if a revision number looks like a Unix time, as printed by `date +%s`.
    pub fn revision_hint(&self, revision: u64) -> Option<String> {
        let unix_ms = self.bare_milliseconds(&format!("{revision}000"))?;
        let time = to_timestamp(unix_ms)?;
        Some(format!("a number alone is a revision; write @{revision} for the time {time}"))
    }

    fn instant(&self, fields: &TimestampFields) -> Result<Timestamp, String> {
        let Some(given) = &fields.zone else { return self.instant_without_zone(fields) };
        let zone = match given {
            ParsedZone::Offset(offset) => TimeZone::fixed(*offset),
            ParsedZone::Local => self.local.clone()?,
            ParsedZone::Named(name) => {
                let local = self.local.as_ref().ok();
                zone::named(name, self.civil(fields, local.unwrap_or(&TimeZone::UTC))?, local)?
            }
        };
        zone::to_instant(self.civil(fields, &zone)?, &zone)
    }

    /// Builds the wall-clock date and time from `fields`. Missing parts of the date are filled in
    /// from today's date in `zone`.
    fn civil(&self, fields: &TimestampFields, zone: &TimeZone) -> Result<DateTime, String> {
        let today = zone.to_datetime(self.now).date();
        let date = match (fields.year, fields.month.zip(fields.day)) {
            (Some(year), Some((month, day))) => Date::new(year, month, day).ok(),
            // The date has no year, as in journalctl's `Jan 31 12:00`. Take its most recent
            // occurrence, up to tomorrow. Search eight years back, because February 29 can be that
            // long ago.
            (None, Some((month, day))) => (0..=8)
                .filter_map(|back| Date::new(today.year() - back, month, day).ok())
                .find(|date| *date <= today.saturating_add(1.day())),
            (_, None) => today.checked_add(fields.days_ahead.unwrap_or(0).days()).ok(),
        };
        let date = date.ok_or("there is no such date")?;
        if fields.weekday.is_some_and(|weekday| weekday != date.weekday()) {
            return Err(format!("{date} is a {:?}; correct the date or the day", date.weekday()));
        }
        Ok(date.to_datetime(fields.time.unwrap_or(Time::midnight())))
    }

    /// Reads a time that names no zone. Fails unless it means the same instant in UTC, which distdb
    /// prints, and in the local zone, which other programs print.
    fn instant_without_zone(&self, fields: &TimestampFields) -> Result<Timestamp, String> {
        let in_zone = |zone: &TimeZone| zone::to_instant(self.civil(fields, zone)?, zone);
        let as_utc = in_zone(&TimeZone::UTC)?;
        let as_local = self.local.clone().and_then(|local| Ok((in_zone(&local)?, local)));
        let other = match as_local {
            Ok((instant, _)) if instant == as_utc => return Ok(as_utc),
            Ok((instant, local)) => {
                format!("for local time, add ' local' or write {}", zone::spelling(instant, &local))
            }
            Err(why) => format!("as for local time, {why}"),
        };
        Err(format!("the time needs a zone; for UTC, add Z, as in {as_utc}; {other}"))
    }

    fn before(&self, age: Duration) -> Option<u64> {
        self.now_ms().checked_sub(u64::try_from(age.as_millis()).ok()?)
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.now.as_millisecond()).unwrap_or(0)
    }
}

const BEFORE_1970: &str = "that is before 1970";

/// Parses a Unix time of the form `SECONDS[.FRACTION]`, and returns it in milliseconds.
fn since_epoch(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once(['.', ',']).unwrap_or((text, ""));
    let fraction = format!("{fraction:0<3}");
    let ms = fraction.bytes().all(|byte| byte.is_ascii_digit()).then(|| &fraction[..3])?;
    whole.parse::<u64>().ok()?.checked_mul(1_000)?.checked_add(ms.parse().ok()?)
}

/// Extracts the duration from a relative time: `10 min ago`, `an hour ago`, git's `2.hours.ago` or
/// journalctl's `-10m`.
fn age(text: &str) -> Option<String> {
    let before_ago = || {
        let (age, ago) = text.split_at_checked(text.len().checked_sub(3)?)?;
        ago.eq_ignore_ascii_case("ago").then_some(age)
    };
    let age = text.strip_prefix('-').or_else(before_ago)?.trim();
    let age =
        age.strip_suffix('.').map_or_else(|| age.to_owned(), |dotted| dotted.replace('.', " "));
    let age = match age.split_once(' ') {
        Some(("a" | "an" | "A" | "An", unit)) => format!("1 {unit}"),
        Some(_) | None => age,
    };
    // Refuse `5 ago`, which has no unit and is unlikely to mean seconds. Also refuse text with a
    // slash: in `12:00 America/Chicago`, the final "ago" is part of a time zone's name.
    let has_unit = age == "0" || age.contains(char::is_alphabetic);
    (has_unit && !age.contains('/')).then_some(age)
}

/// If `text` is the name of a file that `backup --follow` writes, returns the timestamp in that
/// name. Otherwise returns `text` unchanged.
fn without_file_name(text: &str) -> &str {
    let stem =
        [".backup", ".changes", ".followed"].iter().find_map(|suffix| text.strip_suffix(suffix));
    let time = stem.and_then(|stem| stem.rsplit('/').next()?.split('_').next());
    time.unwrap_or(text)
}

fn expected(text: &str) -> String {
    if let Ok(date) = Date::strptime("%Y%m%d", text)
        && text.len() == 8
    {
        format!("expected a time; write {date} for that date")
    } else if text.parse::<u64>().is_ok() {
        format!("expected a time; write @{text} for seconds since 1970")
    } else if duration::read(text).is_ok() {
        format!("expected a time; write '{text} ago'")
    } else {
        EXPECTED.to_owned()
    }
}

fn to_timestamp(unix_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(i64::try_from(unix_ms).ok()?).ok()
}

#[cfg(test)]
mod tests;
