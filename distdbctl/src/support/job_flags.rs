//! Parsers for the arguments that `once`, `queue`, `register` and `render` share.

/// Short enough that the other parts of a key still fit.
const NAME_BYTES_MAX: usize = 256;

/// One part of a key. With a slash, the keys of one name could lie among those of another.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let is_part = !text.contains(|it: char| it == '/' || it.is_control());
    if is_part && (1..=NAME_BYTES_MAX).contains(&text.strip_suffix(".failed").unwrap_or(text).len())
    {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} bytes without a slash or control characters"))
}

/// An empty one, as from a variable that is not set, would always succeed.
pub(crate) fn shell_line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("expected a command".to_owned()) } else { Ok(text.to_owned()) }
}
