//! The JSON codec of requests: how each type of field (JSON member) is read and written.
//!
//! [`request_struct!`](crate::ops::codec::request_struct) defines a struct, its JSON form and its
//! log encoding at once. JSON uses the names of the fields, and the log uses their order. Fields in
//! parentheses are required; those in braces have a default.

mod field_types;
mod json_value;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::key::Base64Key;
use crate::ops::bytes::{Base64Bytes, TextBytes, needs_escape};
use crate::ops::codec::json_value::JsonValue;
use crate::ops::failure::{ErrorCode, Failure};
use crate::sizes::{FIELD_BYTES_MAX, KEY_JSON_BYTES_MAX};

/// A type that is read from and written to one or more fields of a JSON object.
pub(crate) trait JsonField: Sized {
    /// Removes the field `name` from the object and parses it. Returns `None` if the field is
    /// missing.
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure>;

    /// Writes the value to the object as the field `name`.
    fn put(&self, name: &str, to: &mut JsonObjectWriter);

    /// Converts the parsed value of an optional JSON field to an `Option`. A type overrides this if
    /// one of its values means "not set". For example, the lease id 0 becomes `None`.
    fn or_none(self) -> Option<Self> {
        Some(self)
    }
}

/// A struct whose fields appear directly in the enclosing JSON object, as with `#[serde(flatten)]`.
pub(crate) trait FieldGroup: Sized {
    /// Removes the struct's fields from the object and parses them.
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure>;

    /// Writes the struct's fields to the object, omitting those that have their default value.
    fn write(&self, to: &mut JsonObjectWriter);
}

/// Defines a request's argument struct, with its constructor, its JSON form and its log encoding.
macro_rules! request_struct {
    (
        $(#[$about:meta])*
        $name:ident (
            $($(#[$of:meta])* $must:ident $(as $called:literal)?: $type:ty),* $(,)?
        ) {
            $($(#[$with:meta])* $may:ident $(as $known:literal)?: $kind:ty = $default:expr),* $(,)?
        }
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub struct $name {
            $($(#[$of])* pub $must: $type,)*
            $($(#[$with])* pub $may: $kind,)*
        }

        impl $name {
            /// Creates the request from its required fields. All other fields get their defaults.
            pub fn new($($must: $type),*) -> Self {
                Self { $($must,)* $($may: $default,)* }
            }
        }

        impl $crate::ops::codec::FieldGroup for $name {
            fn read(
                _from: &mut $crate::ops::codec::JsonFieldReader<'_>,
            ) -> Result<Self, $crate::ops::failure::Failure> {
                Ok(Self {
                    $($must: _from.require($crate::ops::codec::json_name!($must $($called)?))?,)*
                    $($may: _from
                        .take($crate::ops::codec::json_name!($may $($known)?))?
                        .unwrap_or($default),)*
                })
            }

            fn write(&self, _to: &mut $crate::ops::codec::JsonObjectWriter) {
                use $crate::ops::codec::JsonField as _;
                $(self.$must.put($crate::ops::codec::json_name!($must $($called)?), _to);)*
                $(if self.$may != $default {
                    self.$may.put($crate::ops::codec::json_name!($may $($known)?), _to);
                })*
            }
        }
    };
}
pub(crate) use request_struct;

/// Implements [`JsonField`] for types whose JSON form is their own `Serialize` and `Deserialize`.
macro_rules! field_via_serde {
    ($($type:ty),*) => {$(
        impl $crate::ops::codec::JsonField for $type {
            fn take(
                from: &mut $crate::ops::codec::JsonFieldReader<'_>,
                name: &str,
            ) -> Result<Option<Self>, $crate::ops::failure::Failure> {
                from.read(name)
            }

            fn put(&self, name: &str, to: &mut $crate::ops::codec::JsonObjectWriter) {
                to.json(name, "", self);
            }
        }
    )*};
}
pub(crate) use field_via_serde;

/// Expands to a field's JSON name: the literal if one is given, and its Rust name otherwise.
macro_rules! json_name {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $name:literal) => {
        $name
    };
}
pub(super) use field_types::key_failure;
pub(crate) use json_name;

/// A parsed JSON object, from which fields are removed as they are read. Any fields that remain at
/// the end are unknown to the request.
#[derive(Debug, Default)]
pub(crate) struct JsonFieldReader<'a> {
    unread: Vec<(Cow<'a, str>, JsonValue<'a>)>,
    /// The path of a nested object, such as `then[0].`, for error messages. Empty at the top level.
    path: String,
    /// Whether the request had `VALUES_MAX` JSON values or more. The parser skips those beyond the
    /// limit, so the parsed object may be incomplete.
    pub(super) is_truncated: bool,
}

impl<'a> JsonFieldReader<'a> {
    /// Removes and parses the optional field `name`.
    #[inline(always)]
    pub(crate) fn take<T: JsonField>(&mut self, name: &str) -> Result<Option<T>, Failure> {
        // Most requests have none of their many options.
        if self.unread.is_empty() { Ok(None) } else { T::take(self, name) }
    }

    /// Removes and parses the field `name`, and fails if it is missing.
    pub(crate) fn require<T: JsonField>(&mut self, name: &str) -> Result<T, Failure> {
        T::take(self, name)?.ok_or_else(|| self.missing(name))
    }

    /// Removes the field whose name is `name` followed by `suffix`, and returns its raw JSON.
    #[inline]
    fn json(&mut self, name: &str, suffix: &str) -> Result<Option<JsonValue<'a>>, Failure> {
        let has_name = |(field_name, _): &(Cow<'_, str>, _)| {
            field_name.len() == name.len() + suffix.len()
                && field_name.strip_prefix(name) == Some(suffix)
        };
        let Some(at) = self.unread.iter().position(has_name) else { return Ok(None) };
        let (_, json) = self.unread.swap_remove(at);
        if self.unread.iter().any(has_name) {
            return Err(self.invalid(name, "given twice"));
        }
        Ok(Some(json))
    }

    /// Removes the field `name` and parses it with serde. Fails if it exceeds [`FIELD_BYTES_MAX`].
    pub(crate) fn read<T: Deserialize<'a>>(&mut self, name: &str) -> Result<Option<T>, Failure> {
        let Some(json) = self.json(name, "")? else { return Ok(None) };
        if json.text_bytes() > FIELD_BYTES_MAX {
            return Err(Failure { code: ErrorCode::TooLarge, ..self.invalid(name, "too long") });
        }
        T::deserialize(json).map(Some).map_err(|error| self.invalid(name, &error.to_string()))
    }

    /// Removes the JSON field named `name` plus `suffix`, and parses it with serde. The field may
    /// have any length. So use only a `T` whose parse errors don't include the input, or an error
    /// message could become huge.
    pub(crate) fn read_long<T: Deserialize<'a>>(
        &mut self,
        name: &str,
        suffix: &str,
    ) -> Result<Option<T>, Failure> {
        let Some(json) = self.json(name, suffix)? else { return Ok(None) };
        let read = T::deserialize(json);
        read.map(Some).map_err(|error| self.invalid(&format!("{name}{suffix}"), &error.to_string()))
    }

    /// Removes the field `name` from the JSON object, and parses it as an enum whose variants carry
    /// data.
    pub(crate) fn read_variant<T: Deserialize<'a>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, Failure> {
        let json = self.read_long::<serde_json::Value>(name, "")?;
        json.map(T::deserialize).transpose().map_err(|error| self.invalid(name, &error.to_string()))
    }

    /// Removes the string field `name` from the JSON object and returns it, without a limit on its
    /// length. Unlike serde's `Cow` deserializer, this does not copy the string.
    pub(crate) fn read_text(&mut self, name: &str) -> Result<Option<Cow<'a, str>>, Failure> {
        match self.json(name, "")? {
            None => Ok(None),
            Some(JsonValue::Text(text)) => Ok(Some(text)),
            Some(other) => Cow::deserialize(other)
                .map(Some)
                .map_err(|error| self.invalid(name, &error.to_string())),
        }
    }

    /// Removes the JSON field `name` and returns its decoded bytes, if it has the form
    /// `{"b64":"..."}` that binary keys use. If the field is not an object, returns `None` and
    /// leaves it in place.
    pub(crate) fn read_encoded(&mut self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        let found = self.unread.iter().find(
            |field| matches!(field, (field_name, JsonValue::Object(_)) if field_name == name),
        );
        let Some((_, json)) = found else { return Ok(None) };
        if json.text_bytes() > KEY_JSON_BYTES_MAX {
            let failure = self.invalid(name, "too long; the limit is 16,384 bytes");
            return Err(Failure { code: ErrorCode::TooLarge, ..failure });
        }
        let bytes =
            self.read_long::<Base64Key>(name, "")?.map(|encoded| encoded.decode()).transpose();
        bytes.map_err(|error| self.invalid(name, &format!("invalid base64: {error}")))
    }

    /// Removes the field `name` and parses it as a list of objects.
    fn objects<T: FieldGroup>(&mut self, name: &str) -> Result<Option<Vec<T>>, Failure> {
        let all = match self.json(name, "")? {
            None => return Ok(None),
            Some(JsonValue::List(all)) => all,
            Some(_) => return Err(self.invalid(name, "expected a list")),
        };
        let read = |(at, json): (usize, JsonValue<'a>)| {
            let JsonValue::Object(members) = json else {
                return Err(self.invalid(&format!("{name}[{at}]"), "expected an object"));
            };
            let mut members =
                JsonFieldReader { path: format!("{}{name}[{at}].", self.path), ..members };
            let read = T::read(&mut members)?;
            match members.first_unread() {
                Some(name) => {
                    let path = members.path.trim_end_matches('.');
                    Err(Failure::bad_request(format!("{path} does not accept the field `{name}`")))
                }
                None => Ok(read),
            }
        };
        all.into_iter().enumerate().map(read).collect::<Result<_, _>>().map(Some)
    }

    /// Returns the object's nesting depth, counting the object itself.
    pub(crate) fn nesting(&self) -> usize {
        1 + self.unread.iter().map(|(_, json)| json.nesting()).max().unwrap_or(0)
    }

    /// Returns the name of a JSON field that has not been read. If one is left after a request is
    /// parsed, the client has sent an unknown field.
    pub(crate) fn first_unread(&self) -> Option<&str> {
        self.unread.first().map(|(name, _)| &**name)
    }

    /// Returns the failure for the missing required field `name`.
    pub(crate) fn missing(&self, name: &str) -> Failure {
        let other =
            self.first_unread().map_or(String::new(), |other| format!(" (found `{other}`)"));
        Failure::bad_request(format!("field `{}{name}` is missing{other}", self.path))
    }

    /// Returns the failure for the field `name`, which is invalid for the reason `why`.
    pub(crate) fn invalid(&self, name: &str, why: &str) -> Failure {
        Failure::bad_request(format!("field `{}{name}`: {why}", self.path))
    }
}

/// Writes a JSON object field by field.
#[derive(Debug)]
pub(crate) struct JsonObjectWriter(Vec<u8>);

impl JsonObjectWriter {
    /// Returns the bytes of a JSON object with the fields that `fill` writes.
    pub(crate) fn of(fill: impl FnOnce(&mut Self)) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(512);
        Self::append(&mut bytes, fill);
        bytes
    }

    /// Appends to `bytes` a JSON object with the fields that `fill` writes.
    pub(crate) fn append(bytes: &mut Vec<u8>, fill: impl FnOnce(&mut Self)) {
        let mut object = Self(std::mem::take(bytes));
        object.nest(fill);
        *bytes = object.0;
    }

    fn nest(&mut self, fill: impl FnOnce(&mut Self)) {
        self.0.push(b'{');
        fill(self);
        self.0.push(b'}');
    }

    #[inline(always)] // Names are constants, so inlining avoids a call to memcpy.
    fn name(&mut self, name: &str, suffix: &str) {
        if self.0.last() != Some(&b'{') {
            self.0.push(b',');
        }
        self.0.push(b'"');
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(suffix.as_bytes());
        self.0.extend_from_slice(b"\":");
    }

    /// Writes a field whose value is serialized by serde.
    #[inline(always)]
    pub(crate) fn json(&mut self, name: &str, suffix: &str, value: &(impl Serialize + ?Sized)) {
        self.name(name, suffix);
        serde_json::to_writer(&mut self.0, value).expect("strings and numbers serialize");
    }

    /// Writes a field with serde, or nothing if `value` is `None`.
    #[inline(always)]
    pub(crate) fn some(&mut self, name: &str, value: Option<&impl Serialize>) {
        if let Some(value) = value {
            self.json(name, "", value);
        }
    }

    /// Writes a field whose value is already encoded as JSON.
    #[inline(always)]
    pub(crate) fn raw(&mut self, name: &str, json: &[u8]) {
        self.name(name, "");
        self.0.extend_from_slice(json);
    }

    /// Writes a string field. `text` must be UTF-8.
    #[inline(always)]
    pub(crate) fn text(&mut self, name: &str, text: &[u8]) {
        if needs_escape(text) {
            return self.json(name, "", &String::from_utf8_lossy(text));
        }
        self.raw(name, b"\"");
        self.0.extend_from_slice(text);
        self.0.push(b'"');
    }

    /// Writes `value` as the string field `name`. This is faster than serde, because text that
    /// needs no escapes is copied directly. If the value is sent as raw bytes after the JSON, the
    /// field holds the index of that attachment instead.
    #[inline(always)]
    pub(crate) fn text_value(&mut self, name: &str, value: &TextBytes) {
        match value.attach() {
            Some(number) => self.json(name, "", &number),
            None => self.text(name, value.as_bytes()),
        }
    }

    /// Writes `value` as base64 to the field `{name}_b64`. If the value is sent as a raw attachment
    /// after the JSON, the field holds the attachment's number instead.
    pub(crate) fn base64_value(&mut self, name: &str, value: &Base64Bytes) {
        if let Some(number) = value.attach() {
            return self.json(name, "_b64", &number);
        }
        self.name(name, "_b64");
        value.append_to(&mut self.0);
    }

    #[inline(always)]
    pub(crate) fn object(&mut self, name: &str, fill: impl FnOnce(&mut Self)) {
        self.name(name, "");
        self.nest(fill);
    }

    pub(crate) fn objects<T>(&mut self, name: &str, all: &[T], write: impl Fn(&T, &mut Self)) {
        self.name(name, "");
        self.0.push(b'[');
        for (at, one) in all.iter().enumerate() {
            if at > 0 {
                self.0.push(b',');
            }
            self.nest(|object| write(one, object));
        }
        self.0.push(b']');
    }
}
