//! Checks whether the user may read all keys with a prefix.

use distdb_protocol::access::ROLE;
use distdb_protocol::client::prefix::lacks_separator;
use distdb_protocol::key::Key;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::keys::{Read, Selection};
use distdb_protocol::ops::request::Request;
use serde::de::IgnoredAny;

use crate::connect::client::CliNodeClient;
use crate::error::{CliError, CliErrorCode};
use crate::output::CliOutputStreams;

const PROBE_END: char = char::MAX;

/// Fails unless the user may read all keys with `prefix`. A node silently omits the forbidden keys
/// from a list.
pub(crate) fn require_readable(client: &mut CliNodeClient, prefix: &str) -> Result<(), CliError> {
    let Some(key) = probe(&Selection::Prefix(prefix.to_owned())) else {
        return Ok(());
    };
    match client.call_until::<IgnoredAny>(&Request::get(key, Some(Read::Stale)), client.deadline())
    {
        Err(error) if is_denial(&error) => {
            let who = denied_party(&error);
            let message = format!(
                "{who} lacks the right read for the whole prefix {prefix:?}, so the result would \
                 be incomplete"
            );
            // The node's hint grants the probe. Without its end, it grants the prefix.
            let hint = if lacks_separator(prefix) {
                Some(format!("if only its folder is meant, ask for \"{prefix}/\""))
            } else {
                error.hint.as_ref().map(|hint| hint.replace(PROBE_END, ""))
            };
            Err(CliError { message, hint: hint.map(Into::into), ..error })
        }
        outcome => outcome.map(drop),
    }
}

/// Prints a hint if the user may read only a part of `prefix`. It is for commands that, like
/// `list`, show what the user may see.
pub(crate) fn note_if_partly_hidden(
    client: &mut CliNodeClient,
    prefix: &str,
    output: &CliOutputStreams,
) {
    if require_readable(client, prefix).as_ref().is_err_and(is_denial) {
        output.note(&format!("only a part of the prefix {prefix:?} is readable, and is shown"));
    }
}

pub(crate) fn is_denial(error: &CliError) -> bool {
    error.code == CliErrorCode::Node(ErrorCode::Denied)
}

/// Returns whom to name in a message about the permission error `denial`. Normally that is "this
/// user". If the error says that an agent's role lacks the permission, it is that role.
fn denied_party(denial: &CliError) -> &str {
    let subject = denial.message.split_once(" lacks the right ").map(|(subject, _)| subject);
    subject.filter(|subject| subject.contains(ROLE)).unwrap_or("this user")
}

/// Returns a key that stands for a whole prefix in a permission check. The user may read this key
/// exactly if they may read all keys with the prefix. Returns `None` if `selection` is a single
/// key.
///
/// The key is the prefix and U+10FFFF, which no rule names. The prefix alone may be a key that a
/// rule for its folder covers, and serves only if it is too long to extend.
pub(super) fn probe(selection: &Selection) -> Option<Key> {
    let Selection::Prefix(prefix) = selection else { return None };
    let key = |text: &str| Key::try_from(text).ok();
    key(&format!("{prefix}{PROBE_END}")).or_else(|| key(prefix))
}
