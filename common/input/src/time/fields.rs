//! Splits a timestamp into its fields. Tools print the fields in many orders, so any order is
//! accepted. Each field may occur only once, and no word is ignored.

use jiff::civil::{Time, Weekday};
use jiff::tz::Offset;

use crate::time::zone;

#[rustfmt::skip]
const MONTHS: [&str; 12] = [
    "january", "february", "march", "april", "may", "june", "july", "august", "september",
    "october", "november", "december",
];

const WEEKDAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The parts of a timestamp that the user typed, such as `Jan 31 12:00`. Omitted parts are `None`.
///
/// Invariants:
/// - A date has both `month` and `day`. `year` and `weekday` are set only as part of a date.
/// - There is a date, a relative day (`days_ahead`) or a `time`.
/// - There is never both a date and a relative day.
#[derive(Debug, Default)]
pub(super) struct TimestampFields {
    pub(super) year: Option<i16>,
    pub(super) month: Option<i8>,
    pub(super) day: Option<i8>,
    pub(super) weekday: Option<Weekday>,
    /// The offset from today: -1 for `yesterday`, 0 for `today` and 1 for `tomorrow`.
    pub(super) days_ahead: Option<i8>,
    pub(super) time: Option<Time>,
    pub(super) zone: Option<ParsedZone>,
}

#[derive(Debug)]
pub(super) enum ParsedZone {
    Offset(Offset),
    Local,
    Named(String),
}

impl TimestampFields {
    /// Parses the fields of a timestamp. The error is a specific reason, or `None` if the text is
    /// simply not a timestamp.
    pub(super) fn read(text: &str) -> Result<Self, Option<String>> {
        if has_numeric_date(text) {
            return Err(Some("the order of day and month is unclear; write YYYY-MM-DD".to_owned()));
        }
        let mut scanner = TimestampScanner { rest: text, ..TimestampScanner::default() };
        scanner.scan().and_then(|()| scanner.finish()).ok_or(None)
    }
}

/// Whether the text begins with a date like `01/02/2026` or `01-02-26`, in which the order of day
/// and month is ambiguous.
fn has_numeric_date(text: &str) -> bool {
    let date = text.split([' ', 'T', ',']).next().unwrap_or_default();
    let parts: Vec<_> = date.split(['/', '-']).collect();
    parts.len() == 3 && parts[0].len() <= 2 && parts.iter().all(|part| part.parse::<u16>().is_ok())
}

#[derive(Default)]
struct TimestampScanner<'a> {
    rest: &'a str,
    fields: TimestampFields,
    offset: Option<Offset>,
    name: Option<&'a str>,
    is_pm: Option<bool>,
}

impl<'a> TimestampScanner<'a> {
    fn scan(&mut self) -> Option<()> {
        loop {
            self.take(|c| c.is_whitespace() || ",[]".contains(c));
            let Some(next) = self.rest.chars().next() else { return Some(()) };
            match next {
                '0'..='9' => self.on_number()?,
                '+' | '-' => self.on_offset()?,
                // Skip the zone's name that JavaScript prints in parentheses after the offset.
                '(' if self.offset.is_some() => self.rest = self.rest.split_once(')')?.1,
                _ => self.on_word()?,
            }
        }
    }

    fn finish(self) -> Option<TimestampFields> {
        let Self { mut fields, offset, name, is_pm, .. } = self;
        if let Some(is_pm) = is_pm {
            let time = fields.time.filter(|time| (1..=12).contains(&time.hour()))?;
            let hour = time.hour() % 12 + if is_pm { 12 } else { 0 };
            fields.time = Some(time.with().hour(hour).build().ok()?);
        }
        fields.zone = match (offset, name) {
            // Go and git print both an offset and a zone name. Use the offset, which is more exact.
            (Some(offset), name) if name.is_none_or(zone::is_name) => {
                Some(ParsedZone::Offset(offset))
            }
            (Some(_), _) => return None,
            (None, Some("Z" | "z")) => Some(ParsedZone::Offset(Offset::UTC)),
            (None, Some(name)) if name.eq_ignore_ascii_case("local") => Some(ParsedZone::Local),
            (None, name) => name.map(|name| ParsedZone::Named(name.to_owned())),
        };
        let is_complete = match (fields.month, fields.day) {
            (Some(_), Some(_)) => fields.days_ahead.is_none(),
            (None, None) if fields.year.is_none() && fields.weekday.is_none() => {
                fields.days_ahead.is_some() || fields.time.is_some()
            }
            (_, _) => false,
        };
        is_complete.then_some(fields)
    }

    fn on_number(&mut self) -> Option<()> {
        let digits = self.digits();
        let mark = self.rest.chars().next();
        let after_mark = self.rest.chars().nth(1).unwrap_or(' ');
        match (digits.len(), mark) {
            (4, Some(mark @ ('-' | '/' | '.'))) => {
                let month = self.after(mark)?;
                let day = self.after(mark)?;
                self.on_date(digits, month, day)
            }
            (8, Some('T' | 't' | '_')) => self.on_date(&digits[..4], &digits[4..6], &digits[6..]),
            (4, _) => set_once(&mut self.fields.year, digits.parse().ok()?),
            (1 | 2, Some(':')) => self.on_time(digits, ':'),
            (1 | 2, Some('.')) if after_mark.is_ascii_digit() => {
                let month = self.after('.')?;
                let year = self.after('.')?;
                self.on_date(year, month, digits)
            }
            // A date with a month name, as in the logs of web servers: 26/Dec/2026:02:49:24.
            (1 | 2, Some(mark @ ('-' | '/'))) => {
                self.eat(mark);
                let month = position(&MONTHS, self.take(char::is_alphabetic))?;
                let year = self.after(mark)?;
                self.eat(':');
                self.on_date(year, &month.to_string(), digits)
            }
            (1 | 2, _) => self.on_day_or_hour(digits),
            (_, _) => None,
        }
    }

    fn on_day_or_hour(&mut self, digits: &str) -> Option<()> {
        let begins = |text: &str, with: &str| {
            text.get(..with.len()).is_some_and(|start| start.eq_ignore_ascii_case(with))
        };
        if ["am", "pm", "a.m", "p.m"].iter().any(|suffix| begins(self.rest.trim_start(), suffix)) {
            return self.set_time([digits, "0", "0"], "");
        }
        if let Some(suffix) =
            ["st", "nd", "rd", "th", "."].iter().find(|suffix| begins(self.rest, suffix))
        {
            self.rest = &self.rest[suffix.len()..];
        }
        set_once(&mut self.fields.day, digits.parse().ok()?)
    }

    /// Records a date, and then parses the time of day if one is joined to it by `T` or `_`.
    fn on_date(&mut self, year: &str, month: &str, day: &str) -> Option<()> {
        set_once(&mut self.fields.year, year.parse().ok().filter(|_| year.len() == 4)?)?;
        set_once(&mut self.fields.month, month.parse().ok()?)?;
        set_once(&mut self.fields.day, day.parse().ok()?)?;
        if !['T', 't', '_'].into_iter().any(|mark| self.eat(mark)) {
            // Refuse a dash after the date: in 2026-01-31-12:00, the end could be a time or an
            // offset.
            return (!self.rest.starts_with('-')).then_some(());
        }
        let digits = self.digits();
        let has_dashes = self.rest.starts_with('-') && self.rest.get(3..4) != Some(":");
        match digits.len() {
            1 | 2 if self.rest.starts_with(':') => self.on_time(digits, ':'),
            2 if has_dashes => self.on_time(digits, '-'),
            2 => self.set_time([digits, "0", "0"], ""),
            4 => self.set_time([&digits[..2], &digits[2..], "0"], ""),
            6 => {
                let fraction = self.fraction();
                self.set_time([&digits[..2], &digits[2..4], &digits[4..]], fraction)
            }
            _ => None,
        }
    }

    fn on_time(&mut self, hour: &str, mark: char) -> Option<()> {
        let minute = self.after(mark).filter(|digits| digits.len() == 2)?;
        // Accept `12:30` without seconds, but not `12-30`, which could also be an hour followed by
        // a UTC offset.
        if mark == ':' && !self.rest.starts_with(mark) {
            return self.set_time([hour, minute, "0"], "");
        }
        let second = self.after(mark).filter(|digits| digits.len() == 2)?;
        let fraction = self.fraction();
        self.set_time([hour, minute, second], fraction)
    }

    fn set_time(&mut self, parts: [&str; 3], fraction: &str) -> Option<()> {
        let [hour, minute, second] = parts.map(|part| part.parse::<i8>().ok());
        // Read a leap second (:60) as the second before it.
        let second = second.filter(|second| *second <= 60)?.min(59);
        let ms: i32 = format!("{fraction:0<3}")[..3].parse().ok()?;
        set_once(&mut self.fields.time, Time::new(hour?, minute?, second, ms * 1_000_000).ok()?)
    }

    /// Parses a UTC offset: `+01:00`, `+0100` or `+01`. After the word UTC, `+1` is accepted, too.
    fn on_offset(&mut self) -> Option<()> {
        let sign = if self.rest.starts_with('-') { -1 } else { 1 };
        self.rest = &self.rest[1..];
        let digits = self.digits();
        let (hours, minutes) = match digits.len() {
            4 => digits.split_at(2),
            1 if !self.name.is_some_and(zone::is_utc) => return None,
            1 | 2 => (digits, self.after(':').unwrap_or("00")),
            _ => return None,
        };
        let seconds = self.after(':').unwrap_or("00");
        let part =
            |text: &str| text.parse::<i32>().ok().filter(|number| *number < 60 && text.len() == 2);
        let hours = hours.parse::<i32>().ok().filter(|hours| *hours < 24)?;
        let seconds = hours * 3_600 + part(minutes)? * 60 + part(seconds)?;
        let offset = Offset::from_seconds(sign * seconds).ok()?;
        // Refuse an offset after a zone name other than UTC, such as `CET-1`. Its sign is
        // ambiguous, because the `TZ` variable uses `-1` for a zone that is ahead of UTC.
        //
        // Accept a second offset if it equals the first, because Go prints `+0300 +03` for a zone
        // without an abbreviation.
        let is_clear =
            self.name.is_none_or(zone::is_utc) && *self.offset.get_or_insert(offset) == offset;
        is_clear.then_some(())
    }

    fn on_word(&mut self) -> Option<()> {
        let is_path = self.rest.trim_start_matches(char::is_alphabetic).starts_with('/');
        let word = if is_path {
            self.take(|c| c.is_alphanumeric() || "/_+-".contains(c))
        } else {
            self.take(|c| c.is_alphabetic() || c == '.')
        };
        let lower = word.to_lowercase().replace('.', "");
        match lower.as_str() {
            "" => None,
            "at" => Some(()),
            "am" | "pm" => set_once(&mut self.is_pm, lower == "pm"),
            "yesterday" => set_once(&mut self.fields.days_ahead, -1),
            "today" => set_once(&mut self.fields.days_ahead, 0),
            "tomorrow" => set_once(&mut self.fields.days_ahead, 1),
            "midnight" => self.set_time(["0", "0", "0"], ""),
            "noon" => self.set_time(["12", "0", "0"], ""),
            // Skip the monotonic clock reading that Go appends, such as `m=+0.0012`.
            "m" if self.eat('=') => (!self.take(|c| !c.is_whitespace()).is_empty()).then_some(()),
            _ => match (position(&MONTHS, &lower), position(&WEEKDAYS, &lower)) {
                (Some(month), _) => set_once(&mut self.fields.month, month),
                (_, Some(day)) => {
                    set_once(&mut self.fields.weekday, Weekday::from_monday_one_offset(day).ok()?)
                }
                (None, None) => set_once(&mut self.name, word),
            },
        }
    }

    fn fraction(&mut self) -> &'a str {
        self.after('.').or_else(|| self.after(',')).unwrap_or_default()
    }

    /// Consumes `mark` and the digits after it, and returns the digits. Consumes nothing unless
    /// both are there.
    fn after(&mut self, mark: char) -> Option<&'a str> {
        let rest = self.rest.strip_prefix(mark)?;
        self.rest = rest.starts_with(|c: char| c.is_ascii_digit()).then_some(rest)?;
        Some(self.digits())
    }

    fn digits(&mut self) -> &'a str {
        self.take(|c| c.is_ascii_digit())
    }

    fn eat(&mut self, mark: char) -> bool {
        self.rest.strip_prefix(mark).map(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self, is_part: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) =
            self.rest.split_at(self.rest.find(|c| !is_part(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
}

fn set_once<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}

/// Returns the position, counted from 1, of the name that `word` abbreviates. `word` must have at
/// least three letters.
fn position(names: &[&str], word: &str) -> Option<i8> {
    let word = word.to_lowercase();
    (1..).zip(names).find(|(_, name)| word.len() >= 3 && name.starts_with(&word)).map(|(at, _)| at)
}
