//! Parses sizes such as `4096`, `64K`, `1.5G` or `2 GiB`.

const EXPECTED: &str = "expected a size such as 4096, 64K, 256M or 1.5G";

/// Parses a size, and returns it in bytes. Units ignore case, and all are powers of 1,024: `2G`,
/// `2GB`, `2Gi` and `2GiB` are the same, as for Docker and PostgreSQL. The result is rounded to
/// whole bytes.
///
/// # Errors
///
/// Returns a message for the user that says which forms are accepted.
pub fn read(text: &str) -> Result<u64, String> {
    // The library skips white space between digits, and would read `1 5G` as `15G`.
    let mut later_words = text.split_whitespace().skip(1);
    if later_words.any(|word| !word.starts_with(char::is_alphabetic)) {
        return Err(EXPECTED.to_owned());
    }
    let binary = parse_size::Config::new().with_binary();
    binary.parse_size(text.trim()).map_err(|_| EXPECTED.to_owned())
}

/// Checks the value of a setting that is usually many mebibytes.
///
/// # Errors
///
/// Fails if `text` is a bare number below one mebibyte, which has probably lost its unit.
pub fn check_unit(text: &str) -> Result<(), String> {
    let is_bare = text.trim().parse::<f64>().is_ok();
    let (true, Ok(bytes @ 1..0x10_0000)) = (is_bare, read(text)) else { return Ok(()) };
    let units = if bytes <= 64 { format!("{bytes}M or {bytes}G") } else { format!("{bytes}M") };
    Err(format!("the number needs a unit; write {units}, or {bytes}B for bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_spellings_are_read() {
        let two = ["2G", "2g", "2GB", "2gb", "2Gi", "2GiB", "2 GiB", "2048M", "2.0G"];
        for text in two.into_iter().chain(["2147483648", " 2 GiB\r", "2097152kB"]) {
            assert_eq!(read(text), Ok(2 << 30), "{text:?}");
        }
        let others = ["0", "7B", "1.5G", "0.5k", "0.1K", "1T"].map(|text| read(text).unwrap());
        assert_eq!(others, [0, 7, 3 << 29, 512, 102, 1 << 40]);
    }

    #[test]
    fn what_is_unclear_is_refused() {
        let bad = ["", "K", ".K", "-1", "1,5G", "2,048M", "1.2.3K", "2X", "2 gigabytes"];
        for text in
            bad.into_iter().chain(["2Mbit", "50%", "1 5G", "1 .5G", "99999999999999999999M"])
        {
            assert!(read(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_small_number_needs_a_unit() {
        assert!(check_unit("2048").unwrap_err().contains("2048M"));
        assert!(check_unit("2").unwrap_err().contains("2G"));
        assert!(check_unit("1.024").is_err(), "some locales write 1024 so");
        for text in ["2048B", "2K", "1048576"] {
            assert_eq!(check_unit(text), Ok(()));
        }
    }
}
