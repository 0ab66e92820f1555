//! The truth of a setting: the value of a key or of an environment variable.
//!
//! A setting is always a string, and Python takes any string but the empty one as true. But the
//! setting `false` stands for what YAML and Ansible read as a boolean, so it is false here. Other
//! strings, such as literals and the strings inside a JSON value, keep Python's rule.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use minijinja::value::ValueKind;
use minijinja::{Error, Value};

use crate::template::arguments::invalid;

/// The settings seen so far that are words for true or false. MiniJinja can't attach a mark to a
/// string, but it shares the string's allocation when it passes the string on. So a string is a
/// setting if its address is that of an entry.
static WORDS: Mutex<BTreeSet<Arc<str>>> = Mutex::new(BTreeSet::new());

/// The longest setting that is a word for true or false, including white space such as a final
/// newline. It bounds the size of [`WORDS`].
const WORD_BYTES_MAX: usize = 8;

/// Converts a setting into a string whose origin the other functions of this module recognize.
pub(super) fn setting(text: &str) -> Value {
    if meaning(text).is_none() {
        return text.into();
    }
    let mut words = WORDS.lock().expect("no holder panics");
    let word = words.get(text).cloned().unwrap_or_else(|| text.into());
    words.insert(Arc::clone(&word));
    word.into()
}

/// Returns the boolean that `value` stands for, or `None` unless `value` is a setting such as
/// `false` or `yes`. This is for places where the template evidently expects a boolean.
pub(super) fn as_boolean(value: &Value) -> Option<bool> {
    let text = value.as_str()?;
    let boolean = meaning(text)?;
    let words = WORDS.lock().expect("no holder panics");
    std::ptr::eq(&**words.get(text)?, text).then_some(boolean)
}

/// Whether `other` is a boolean, and `value` is a setting that stands for it.
pub(super) fn stands_for(value: &Value, other: &Value) -> bool {
    other.kind() == ValueKind::Bool && as_boolean(value) == Some(other.is_true())
}

/// Returns the truth of `value` in a condition. Fails for the settings `no` and `off`, which are
/// false in YAML 1.1, but text in YAML 1.2 and in many programs' own settings.
pub(super) fn is_true(value: &Value) -> Result<bool, Error> {
    let Some(boolean) = as_boolean(value) else { return Ok(value.is_true()) };
    if matches!(&*value.to_string().trim().to_lowercase(), "no" | "off") {
        return Err(invalid(
            "a value such as no or off may be false, or text; write `| bool` for a truth value, \
             or `!= \"\"` for text that is not empty",
        ));
    }
    Ok(boolean)
}

fn meaning(text: &str) -> Option<bool> {
    if text.len() > WORD_BYTES_MAX {
        return None;
    }
    match &*text.trim().to_lowercase() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" | "0.0" | "[]" | "{}" => Some(false),
        _ => None,
    }
}
