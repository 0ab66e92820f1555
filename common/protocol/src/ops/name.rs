//! The names of jobs, queues and services.

use crate::ops::failure::Failure;

/// The longest name. It leaves room for the other parts of the keys that contain the name.
const NAME_BYTES_MAX: usize = 256;

/// Checks a name that becomes one part of a key. Slashes are refused, because the keys of one name
/// could then lie among those of another.
pub fn check(name: &str) -> Result<(), Failure> {
    let is_part = !name.contains(|character: char| character == '/' || character.is_control());
    let length = name.strip_suffix(".failed").unwrap_or(name).len();
    if is_part && (1..=NAME_BYTES_MAX).contains(&length) {
        return Ok(());
    }
    let message = format!(
        "expected a name of 1 to {NAME_BYTES_MAX} bytes without a slash or control characters"
    );
    Err(Failure::bad_request(message))
}
