//! Decimal numbers that are compared exactly.
//!
//! A number is an optional sign, digits with at most one point, and an optional exponent: `-7`,
//! `0.50`, `1e9`. ASCII white space around it is ignored. Nothing is rounded, so all nodes agree,
//! and numbers that differ are never equal.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The maximum length of a decimal number in a transaction's condition, including surrounding white
/// space. This bounds the cost of parsing: a transaction may have 256 numeric conditions, and each
/// could otherwise make every node parse a value of the maximum size.
pub const NUMBER_BYTES_MAX: usize = 1_024;

/// A decimal number, stored as it was written. `==` compares the text; use [`Self::order_of`] to
/// compare numeric values.
///
/// Invariant: the text is a valid number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Number(Arc<str>);

/// The error for a text that is not a decimal number such as `-7`, `0.50` or `1e9`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a number such as 10, -2.5 or 1e9, of at most {NUMBER_BYTES_MAX} characters")]
#[non_exhaustive]
pub struct NumberError;

impl Number {
    /// Returns whether `value` is a decimal number, such as `-7`, `0.50` or `1e9`.
    pub fn is_valid(value: &[u8]) -> bool {
        Decimal::parse(value).is_some()
    }

    /// Compares the number in `value` with this number: `Less` means that `value` is smaller.
    /// Returns `None` if `value` is not a number.
    pub fn order_of(&self, value: &[u8]) -> Option<Ordering> {
        let own = Decimal::parse(self.0.as_bytes()).expect("it was checked when it was made");
        Some(Decimal::parse(value)?.order(&own))
    }
}

impl FromStr for Number {
    type Err = NumberError;

    fn from_str(text: &str) -> Result<Self, NumberError> {
        if Self::is_valid(text.as_bytes()) { Ok(Self(text.into())) } else { Err(NumberError) }
    }
}

impl TryFrom<String> for Number {
    type Error = NumberError;

    fn try_from(text: String) -> Result<Self, NumberError> {
        text.parse()
    }
}

impl From<Number> for String {
    fn from(number: Number) -> Self {
        number.to_string()
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A number in normalized form: `0.DIGITS` times ten to the power of `exponent`. The digits neither
/// begin nor end with a zero.
struct Decimal {
    /// How the number compares with zero.
    sign: Ordering,
    exponent: i64,
    digits: Vec<u8>,
}

impl Decimal {
    fn parse(value: &[u8]) -> Option<Self> {
        if value.len() > NUMBER_BYTES_MAX {
            return None;
        }
        let text = std::str::from_utf8(value.trim_ascii()).ok()?;
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let exponent: i32 = exponent.parse().ok()?;
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let digits = all.trim_start_matches('0');
        let sign = match (digits.is_empty(), text.starts_with('-')) {
            (true, _) => Ordering::Equal,
            (false, true) => Ordering::Less,
            (false, false) => Ordering::Greater,
        };
        let point = i64::try_from(digits.len()).ok()? - i64::try_from(fraction.len()).ok()?;
        let digits = digits.trim_end_matches('0').into();
        Some(Self { sign, exponent: i64::from(exponent) + point, digits })
    }

    fn order(&self, other: &Self) -> Ordering {
        let size = (self.exponent, &self.digits).cmp(&(other.exponent, &other.digits));
        self.sign.cmp(&other.sign).then(match self.sign {
            Ordering::Less => size.reverse(),
            Ordering::Equal => Ordering::Equal,
            Ordering::Greater => size,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn order(value: &str, number: &str) -> Option<Ordering> {
        number.parse::<Number>().expect(number).order_of(value.as_bytes())
    }

    #[test]
    fn numbers_are_ordered_by_value_whatever_their_spelling() {
        let ascending: [&[&str]; 11] = [
            &["-1e2147483647"],
            &["-10", "-1e1", "-010.0"],
            &["-9"],
            &["-0.05", "-.05", "-5E-2"],
            &["0", "-0", "+0.000", "0e99"],
            &["0.1"],
            &["0.10000000000000000000001"],
            &["9", "9.", "+9", " 9\r\n", "009"],
            &["10", "1e+1", "100e-1"],
            &["18446744073709551616"],
            &["18446744073709551617"],
        ];
        let ranked =
            || (0..).zip(ascending).flat_map(|(at, all)| all.iter().map(move |text| (at, text)));
        for (rank, one) in ranked() {
            for (other_rank, other) in ranked() {
                assert_eq!(order(one, other), Some(u8::cmp(&rank, &other_rank)), "{one} {other}");
            }
        }
    }

    #[test]
    fn what_may_be_read_in_several_ways_is_no_number() {
        for text in [
            "",
            " ",
            "-",
            ".",
            "e5",
            "1e",
            "1e1.5",
            "--1",
            "- 1",
            "1 2",
            "1,5",
            "1,000",
            "1_000",
            "1.2.3",
            "0x10",
            "5%",
            "NaN",
            "inf",
            "\"5\"",
            "\u{663}",
            "1e2147483648",
        ] {
            assert_eq!(order(text, "0"), None, "{text:?}");
        }
    }

    #[test]
    fn a_number_may_be_as_long_as_the_limit() {
        let longest = "9".repeat(NUMBER_BYTES_MAX);
        assert_eq!(order(&format!("{}8", &longest[1..]), &longest), Some(Ordering::Less));
        assert_eq!(order(&format!("{longest}9"), "0"), None);
    }

    proptest! {
        #[test]
        fn thousandths_are_ordered_as_integers(one: i64, shift in 0..64, step in -2_i128..3) {
            let (one, other) = (i128::from(one >> shift), i128::from(one >> shift) + step);
            let sign = if one < 0 { "-" } else { "" };
            let pointed = format!("{sign}{}.{:03}", one.abs() / 1_000, one.abs() % 1_000);
            prop_assert_eq!(order(&pointed, &format!("{other}e-3")), Some(one.cmp(&other)));
        }
    }
}
