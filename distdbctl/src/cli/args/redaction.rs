//! Keeps secrets out of errors, which quote the refused argument and often end up in logs.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::error::CliError;
use crate::formats::excerpt::{excerpt, hides_values};
use crate::output::quoting::quoted;

/// The longest unknown word of lowercase letters that a usage error repeats in full. A longer one
/// is more likely a passphrase than a mistyped flag or command.
const NAME_BYTES_MAX: usize = 24;

/// How many characters of a possible secret are shown in a usage error, not counting leading
/// dashes. With five, a PEM key is still recognizable by its `-----BEGIN`.
const SHOWN_CHARS: usize = 5;

/// The longest invalid flag value that a usage error repeats in full. No duration, time, address or
/// number is longer, so a longer value may be a secret.
const TYPED_VALUE_BYTES_MAX: usize = 48;

/// Off a terminal, removes values from the message and the hint of `error`.
pub(crate) fn in_error(error: CliError, words: &[OsString]) -> CliError {
    let message = in_message(&without_mistyped_value(&error.message), words);
    let hint = error.hint.as_deref().map(|hint| in_message(hint, words).into());
    CliError { message, hint, ..error }
}

/// Off a terminal, removes the value that serde quotes in a message about JSON, as in
/// `invalid type: string "secret", expected a sequence`.
fn without_mistyped_value(message: &str) -> String {
    let shortened = || {
        let start = message.find("invalid type: ").or_else(|| message.find("invalid value: "))?;
        let end = message.rfind(", expected ")?;
        let quote = start + message.get(start..end)?.find(['`', '"'])?;
        Some(format!("{}{}", message[..quote].trim_end(), &message[end..]))
    };
    hides_values().then(shortened).flatten().unwrap_or_else(|| message.to_owned())
}

/// Off a terminal, removes from `message` what follows `=` in each operand among `words`. The user
/// may have typed `NAME=VALUE` where a key belongs, and many messages repeat the key.
pub(crate) fn in_message(message: &str, words: &[OsString]) -> String {
    let mut message = message.to_owned();
    for word in words.iter().filter(|_| hides_values()) {
        let text = word.to_string_lossy();
        let Some((name, value)) = text.split_once('=') else { continue };
        let is_comparison = name.ends_with(['<', '>', '!']);
        if name.starts_with('-') || is_comparison || value.is_empty() {
            continue;
        }
        for spelling in [quoted(word), format!("{text:?}"), text.to_string()] {
            message = message.replace(&spelling, &format!("{name}=..."));
        }
    }
    message
}

/// Renders clap's error, shortening the refused argument if it could be a secret.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others repeat only the names of flags")]
pub(super) fn render(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let (context, shorten): (_, fn(&str) -> String) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, shorten_unexpected),
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, shorten_unless_name),
        // A flag's value may be a secret too: clap reads a secret that starts with a dash, such as
        // `-oXYZ`, as the flag `-o` with the value `XYZ`.
        ErrorKind::InvalidValue | ErrorKind::TooManyValues => {
            (ContextKind::InvalidValue, shorten_unless_name)
        }
        ErrorKind::ValueValidation => (ContextKind::InvalidValue, shorten_unless_typed_value),
        _ => return text,
    };
    let Some(ContextValue::String(refused)) = error.get(context) else { return text };
    // clap has stripped escape sequences and control characters from `text`. Strip them from the
    // argument in the same way, so that `replace` finds it in `text`.
    let rendered = clap::builder::StyledStr::from(refused).to_string();
    let shown = shorten(&rendered);
    // Match only the quotations of the argument, because a short one may also occur in other words.
    let text = text.replace(&format!("'{rendered}'"), &format!("'{shown}'"));
    text.replace(&format!("'-- {rendered}'"), &format!("'-- {shown}'"))
}

/// The shortest word that counts as a possible secret, and is hidden in a suggested command. Random
/// tokens and the lines of a PEM key are at least this long, and few ordinary words are.
const TOKEN_BYTES_MIN: usize = 16;

/// Whether `value` contains what looks like a token, a generated password or a PEM key. When an
/// error message suggests a corrected command, it hides only such values, so that most suggestions
/// can be pasted as they are. Off a terminal, every value but the empty one counts as a secret.
pub(super) fn looks_secret(value: &OsStr) -> bool {
    if hides_values() {
        return !value.is_empty();
    }
    let is_separator = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"+-_".contains(byte);
    let is_token = |word: &[u8]| {
        let is_plain = word.iter().all(|byte| !byte.is_ascii_digit() && !byte.is_ascii_uppercase());
        word.len() >= TOKEN_BYTES_MIN && !is_plain
    };
    let bytes = value.as_encoded_bytes();
    bytes.starts_with(b"-----BEGIN") || bytes.split(is_separator).any(is_token)
}

/// Shortens an argument that the command has no place for. Unless it is a flag, it may be a part of
/// an unquoted value.
fn shorten_unexpected(word: &str) -> String {
    if hides_values() && !word.starts_with('-') { excerpt(word) } else { shorten_unless_name(word) }
}

/// Shortens a refused argument to its first characters, so that a usage error reveals no secret. A
/// word that looks like the name of a flag or command is returned unchanged.
fn shorten_unless_name(word: &str) -> String {
    let is_name_byte = |byte: u8| byte.is_ascii_lowercase() || byte == b'-' || byte == b'_';
    if word.len() <= NAME_BYTES_MAX && word.bytes().all(is_name_byte) {
        return word.to_owned();
    }
    if hides_values() {
        return excerpt(word);
    }
    let dashes = word.bytes().take(SHOWN_CHARS).take_while(|byte| *byte == b'-').count();
    let first_line = word.chars().take_while(|character| !character.is_control());
    let beginning: String = first_line.take(dashes + SHOWN_CHARS).collect();
    if beginning == word { beginning } else { format!("{beginning}...") }
}

fn shorten_unless_typed_value(word: &str) -> String {
    let is_plausible = word.len() <= TYPED_VALUE_BYTES_MAX && !word.trim().contains('\n');
    if is_plausible { word.to_owned() } else { excerpt(word) }
}
