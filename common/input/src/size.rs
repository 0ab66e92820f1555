//! Parses sizes such as `4096`, `64K`, `1.5G` or `2 GiB`.

const EXPECTED: &str = "expected a size such as 4096, 64K, 256M or 1.5G";

/// The most decimal places that are used when parsing a size such as `1.5G`. Further digits would
/// not change the size in bytes, and could cause an overflow.
const FRACTION_DIGITS_MAX: usize = 18;

/// Parses a size, and returns it in bytes. Units ignore case, and all are powers of 1,024: `2G`,
/// `2GB`, `2Gi` and `2GiB` are the same, as for Docker and PostgreSQL. The result is rounded down
/// to whole bytes.
///
/// # Errors
///
/// Returns a message for the user that says which forms are accepted.
pub fn read(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    if text.contains(',') {
        return Err(format!("{EXPECTED}, without a comma"));
    }
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = unit.to_ascii_lowercase();
    if unit.contains("bit") || unit.ends_with("bps") {
        return Err(format!("{EXPECTED}, in bytes; divide bits by 8"));
    }
    let bytes = unit_bytes(&unit).and_then(|unit| multiply(number.trim_end(), unit));
    bytes.ok_or_else(|| EXPECTED.to_owned())
}

/// Checks the value of a setting that is usually many mebibytes.
///
/// # Errors
///
/// Fails if `text` is a bare number below one mebibyte, which has probably lost its unit.
pub fn check_unit(text: &str) -> Result<(), String> {
    let Ok(bytes @ 1..0x10_0000) = text.trim().parse::<u64>() else { return Ok(()) };
    let units = if bytes <= 64 { format!("{bytes}M or {bytes}G") } else { format!("{bytes}M") };
    Err(format!("the number needs a unit; write {units}, or {bytes}B for bytes"))
}

fn unit_bytes(unit: &str) -> Option<u128> {
    let prefix = ["bytes", "byte", "b"].iter().find_map(|suffix| unit.strip_suffix(suffix));
    let power = match prefix.unwrap_or(unit) {
        "" => 0,
        "k" | "ki" | "kilo" | "kibi" => 1,
        "m" | "mi" | "mega" | "mebi" => 2,
        "g" | "gi" | "giga" | "gibi" => 3,
        "t" | "ti" | "tera" | "tebi" => 4,
        _ => return None,
    };
    Some(1 << (10 * power))
}

fn multiply(number: &str, unit: u128) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}");
    // Refuse a decimal point in a size that is given in bytes: in some locales, `1.024` means 1024.
    let fits = fraction.len() <= if unit == 1 { 0 } else { FRACTION_DIGITS_MAX };
    if !fits || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    u64::try_from(digits.parse::<u128>().ok()?.checked_mul(unit)? / scale).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_are_read() {
        let two =
            ["2G", "2g", "2GB", "2gb", "2Gi", "2GiB", "2 GiB", "2048M", "2 gigabytes", "2.0G"];
        for text in two.into_iter().chain(["2147483648", "+2G", " 2\u{a0}GiB\r", "2097152kB"]) {
            assert_eq!(read(text), Ok(2 << 30), "{text:?}");
        }
        let others = ["0", "7B", "1.5G", ".5k", "0.1K", "1T"].map(|text| read(text).unwrap());
        assert_eq!(others, [0, 7, 3 << 29, 512, 102, 1 << 40]);
    }

    #[test]
    fn what_is_unclear_is_refused() {
        let bad =
            ["", "K", ".K", "-1", "1.024", "1,5G", "2,048M", "1 5G", "1.2.3K", "2X", "2i", "1e3"];
        for text in bad.into_iter().chain(["2Mbit", "50%", "99999999999999999999M"]) {
            assert!(read(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_small_number_needs_a_unit() {
        assert!(check_unit("2048").unwrap_err().contains("2048M"));
        assert!(check_unit("2").unwrap_err().contains("2G"));
        for text in ["2048B", "2K", "1048576"] {
            assert_eq!(check_unit(text), Ok(()));
        }
    }
}
