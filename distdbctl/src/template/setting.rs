//! The type of a setting: the value of a key or of an environment variable.
//!
//! A setting is always a string, so that it is printed as it was stored. But a setting such as `4`
//! or `false` stands for what YAML and Ansible read as a number or a boolean, and counts as that in
//! conditions, arithmetic and comparisons. Other strings, such as literals and the strings inside a
//! JSON value, keep Python's rules.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use distdb_protocol::client::setting::{self, SpelledNumber, is_one_of};
use minijinja::Value;

use crate::template::python;

thread_local! {
    /// The settings of the current evaluation that stand for something other than text. MiniJinja
    /// can't attach a mark to a string, but it shares the string's allocation when it passes the
    /// string on. So a string is a setting if its address is that of an entry.
    static TYPED: RefCell<BTreeSet<Arc<str>>> = RefCell::default();
}

/// Converts a setting into a string whose origin the other functions of this module recognize.
pub(super) fn of(text: &str) -> Value {
    if text.trim().is_empty() || setting::flag(text).is_none() {
        return text.into();
    }
    TYPED.with_borrow_mut(|typed| {
        let shared = typed.get(text).cloned().unwrap_or_else(|| text.into());
        typed.insert(Arc::clone(&shared));
        shared.into()
    })
}

/// Frees the settings of earlier evaluations.
pub(super) fn forget_all() {
    TYPED.take();
}

/// Returns the number that `value` stands for, or `None` unless it is a setting such as `4` or
/// `yes`. As in Python, booleans count as 0 and 1.
pub(super) fn number(value: &Value) -> Option<Value> {
    typed_text(value).and_then(spelled_number)
}

/// Returns `value` for use in arithmetic: a setting as its number, and anything else unchanged.
pub(super) fn operand(value: &Value) -> Value {
    number(value).unwrap_or_else(|| value.clone())
}

/// Converts the settings among `values`, which are to be compared or added, into numbers. If any of
/// `values` is other text, all stay as they are.
pub(super) fn operands<T: AsMut<[Value]>>(mut values: T) -> T {
    if !values.as_mut().iter().any(|value| value.as_str().is_some() && number(value).is_none()) {
        for value in values.as_mut() {
            *value = operand(value);
        }
    }
    values
}

/// Whether one value is a number or a boolean, and the other is a setting that stands for it.
pub(super) fn are_equivalent(left: &Value, right: &Value) -> bool {
    let stands_for =
        |setting, other| python::number(other).is_some_and(|other| number(setting) == Some(other));
    stands_for(left, right) || stands_for(right, left)
}

/// Returns the truth of `value` in a condition.
pub(super) fn is_true(value: &Value) -> bool {
    typed_text(value).and_then(setting::flag).unwrap_or_else(|| value.is_true())
}

/// Whether `value` is the setting `no` or `off`. Many programs take these words as a choice, as in
/// `ssl off`, so a fallback must not replace them.
pub(super) fn is_no_or_off(value: &Value) -> bool {
    typed_text(value).is_some_and(|text| is_one_of("no off", text))
}

/// Evaluates `left or right` for a false `left`. The settings `no` and `off` keep their text, but
/// the result has the truth of `right`, so that it is right in a condition too.
pub(super) fn or(left: Value, right: Value) -> Value {
    match (is_no_or_off(&left), is_true(&right)) {
        (false, _) => right,
        (true, false) => left,
        (true, true) => left.to_string().into(),
    }
}

/// Returns the number that `text` stands for as a setting.
pub(super) fn spelled_number(text: &str) -> Option<Value> {
    setting::number(text).map(|number| match number {
        SpelledNumber::Integer(integer) => integer.into(),
        SpelledNumber::Float(float) => float.into(),
    })
}

fn typed_text(value: &Value) -> Option<&str> {
    let is_entry = |text: &str, entry: &Arc<str>| std::ptr::eq(&**entry, text);
    let text = value.as_str()?;
    TYPED.with_borrow(|typed| is_entry(text, typed.get(text)?).then_some(text))
}
