//! Shortens a value for a message, so that a secret does not reach a log.

/// The longest value that a message repeats in full. A longer one may be a secret key or a token,
/// and messages end up in logs.
const REPEATED_CHARS_MAX: usize = 15;

/// How many characters of a longer value a message shows, so that the user can still recognize it.
const EXCERPT_CHARS: usize = 6;

/// Returns a value for use in a message: all of a short one, or else its first characters.
pub(crate) fn excerpt(value: &str) -> String {
    if value.chars().nth(REPEATED_CHARS_MAX).is_none() {
        return value.to_owned();
    }
    format!("{value:.EXCERPT_CHARS$}...")
}
