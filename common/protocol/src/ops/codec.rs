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

/// A type that fills one or more members of a JSON object.
pub(crate) trait JsonField: Sized {
    /// Takes the value; `None` if it is missing.
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure>;

    /// Writes the value.
    fn put(&self, name: &str, to: &mut JsonObjectWriter);

    /// `None` if the value says that an optional member isn't given.
    fn or_none(self) -> Option<Self> {
        Some(self)
    }
}

/// A struct whose members stand together in a JSON object.
pub(crate) trait FieldGroup: Sized {
    /// Takes its members.
    fn read(from: &mut JsonFieldReader<'_>) -> Result<Self, Failure>;

    /// Writes its members, except those that have their default.
    fn write(&self, to: &mut JsonObjectWriter);
}

/// Defines a struct and its form in a line.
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
            /// The required members; the others get their defaults.
            pub fn new($($must: $type),*) -> Self {
                Self { $($must,)* $($may: $default,)* }
            }
        }

        impl $crate::ops::codec::FieldGroup for $name {
            fn read(
                _from: &mut $crate::ops::codec::JsonFieldReader<'_>,
            ) -> Result<Self, $crate::ops::failure::Failure> {
                Ok(Self {
                    $($must: _from.require($crate::ops::codec::called!($must $($called)?))?,)*
                    $($may: _from
                        .take($crate::ops::codec::called!($may $($known)?))?
                        .unwrap_or($default),)*
                })
            }

            fn write(&self, _to: &mut $crate::ops::codec::JsonObjectWriter) {
                use $crate::ops::codec::JsonField as _;
                $(self.$must.put($crate::ops::codec::called!($must $($called)?), _to);)*
                $(if self.$may != $default {
                    self.$may.put($crate::ops::codec::called!($may $($known)?), _to);
                })*
            }
        }
    };
}
pub(crate) use request_struct;

/// Types that are read and written by their own `Serialize` and `Deserialize`.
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

/// The name of a field in JSON.
macro_rules! called {
    ($field:ident) => {
        stringify!($field)
    };
    ($field:ident $name:literal) => {
        $name
    };
}
pub(crate) use called;
pub(super) use field_types::key_failure;

/// The members of a JSON object that were not taken yet.
#[derive(Debug, Default)]
pub(crate) struct JsonFieldReader<'a> {
    left: Vec<(Cow<'a, str>, JsonValue<'a>)>,
    /// For a nested object: its position in the line.
    path: String,
    /// Whether the object has more values than are read.
    pub(super) is_cut: bool,
}

impl<'a> JsonFieldReader<'a> {
    /// Takes a member, if it is there.
    pub(crate) fn take<T: JsonField>(&mut self, name: &str) -> Result<Option<T>, Failure> {
        T::take(self, name)
    }

    /// Takes a required member.
    pub(crate) fn require<T: JsonField>(&mut self, name: &str) -> Result<T, Failure> {
        T::take(self, name)?.ok_or_else(|| self.missing(name))
    }

    /// Takes a member's JSON.
    fn json(&mut self, name: &str, suffix: &str) -> Result<Option<JsonValue<'a>>, Failure> {
        let is_it = |(its, _): &(Cow<'_, str>, _)| {
            its.len() == name.len() + suffix.len()
                && its.bytes().eq(name.bytes().chain(suffix.bytes()))
        };
        let Some(at) = self.left.iter().position(is_it) else { return Ok(None) };
        let (_, json) = self.left.swap_remove(at);
        if self.left.iter().any(is_it) {
            return Err(self.wrong(name, "given twice"));
        }
        Ok(Some(json))
    }

    /// Takes a short member that serde can read.
    pub(crate) fn read<T: Deserialize<'a>>(&mut self, name: &str) -> Result<Option<T>, Failure> {
        let Some(json) = self.json(name, "")? else { return Ok(None) };
        if json.text_bytes() > FIELD_BYTES_MAX {
            return Err(Failure { code: ErrorCode::TooLarge, ..self.wrong(name, "too long") });
        }
        T::deserialize(json).map(Some).map_err(|error| self.wrong(name, &error.to_string()))
    }

    /// Takes a member of any length. `T` must accept every text, or refuse it without quoting it.
    pub(crate) fn read_long<T: Deserialize<'a>>(
        &mut self,
        name: &str,
        suffix: &str,
    ) -> Result<Option<T>, Failure> {
        let Some(json) = self.json(name, suffix)? else { return Ok(None) };
        let read = T::deserialize(json);
        read.map(Some).map_err(|error| self.wrong(&format!("{name}{suffix}"), &error.to_string()))
    }

    /// Takes an enum whose variants have fields.
    pub(crate) fn read_variant<T: Deserialize<'a>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, Failure> {
        let json = self.read_long::<serde_json::Value>(name, "")?;
        json.map(T::deserialize).transpose().map_err(|error| self.wrong(name, &error.to_string()))
    }

    /// Takes a string of any length. Unlike serde's `Cow`, it is not copied.
    pub(crate) fn read_text(&mut self, name: &str) -> Result<Option<Cow<'a, str>>, Failure> {
        match self.json(name, "")? {
            None => Ok(None),
            Some(JsonValue::Text(text)) => Ok(Some(text)),
            Some(other) => Cow::deserialize(other)
                .map(Some)
                .map_err(|error| self.wrong(name, &error.to_string())),
        }
    }

    /// Takes a key, a prefix or a bound, if it is given in bytes: `{"b64":"..."}`.
    pub(crate) fn read_encoded(&mut self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        let found =
            self.left.iter().find(|it| matches!(it, (its, JsonValue::Object(_)) if its == name));
        let Some((_, json)) = found else { return Ok(None) };
        if json.text_bytes() > KEY_JSON_BYTES_MAX {
            let failure = self.wrong(name, "too long; the limit is 16,384 bytes");
            return Err(Failure { code: ErrorCode::TooLarge, ..failure });
        }
        let bytes = self.read_long::<Base64Key>(name, "")?.map(|it| it.decode()).transpose();
        bytes.map_err(|error| self.wrong(name, &format!("invalid base64: {error}")))
    }

    /// Takes a list of objects.
    fn objects<T: FieldGroup>(&mut self, name: &str) -> Result<Option<Vec<T>>, Failure> {
        let all = match self.json(name, "")? {
            None => return Ok(None),
            Some(JsonValue::List(all)) => all,
            Some(_) => return Err(self.wrong(name, "expected a list")),
        };
        let read = |(at, json): (usize, JsonValue<'a>)| {
            let JsonValue::Object(members) = json else {
                return Err(self.wrong(&format!("{name}[{at}]"), "expected an object"));
            };
            let mut members =
                JsonFieldReader { path: format!("{}{name}[{at}].", self.path), ..members };
            let read = T::read(&mut members)?;
            match members.left_over() {
                Some(name) => {
                    let path = members.path.trim_end_matches('.');
                    Err(Failure::bad_request(format!("{path} does not accept the field `{name}`")))
                }
                None => Ok(read),
            }
        };
        all.into_iter().enumerate().map(read).collect::<Result<_, _>>().map(Some)
    }

    /// How deeply the members are nested.
    pub(crate) fn nesting(&self) -> usize {
        1 + self.left.iter().map(|(_, json)| json.nesting()).max().unwrap_or(0)
    }

    /// The name of a member that was not taken: it is unknown.
    pub(crate) fn left_over(&self) -> Option<&str> {
        self.left.first().map(|(name, _)| &**name)
    }

    /// The failure for a missing member.
    pub(crate) fn missing(&self, name: &str) -> Failure {
        let other = self.left_over().map_or(String::new(), |other| format!(" (found `{other}`)"));
        Failure::bad_request(format!("field `{}{name}` is missing{other}", self.path))
    }

    /// The failure for an invalid member.
    pub(crate) fn wrong(&self, name: &str, why: &str) -> Failure {
        Failure::bad_request(format!("field `{}{name}`: {why}", self.path))
    }
}

/// A JSON object under construction.
#[derive(Debug)]
pub(crate) struct JsonObjectWriter(Vec<u8>);

impl JsonObjectWriter {
    /// The bytes of an object with the members that `fill` writes.
    pub(crate) fn of(fill: impl FnOnce(&mut Self)) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(512);
        Self::append(&mut bytes, fill);
        bytes
    }

    /// Appends such an object.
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

    #[inline(always)] // Names are constants, and are then copied without a call.
    fn name(&mut self, name: &str, suffix: &str) {
        if self.0.last() != Some(&b'{') {
            self.0.push(b',');
        }
        self.0.push(b'"');
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(suffix.as_bytes());
        self.0.extend_from_slice(b"\":");
    }

    /// Writes a member with serde.
    #[inline(always)]
    pub(crate) fn json(&mut self, name: &str, suffix: &str, value: &(impl Serialize + ?Sized)) {
        self.name(name, suffix);
        serde_json::to_writer(&mut self.0, value).expect("strings and numbers serialize");
    }

    /// Writes a member with serde, if there is a value.
    pub(crate) fn some(&mut self, name: &str, value: Option<&impl Serialize>) {
        if let Some(value) = value {
            self.json(name, "", value);
        }
    }

    /// Writes a member that is JSON already.
    #[inline(always)]
    pub(crate) fn raw(&mut self, name: &str, json: &[u8]) {
        self.name(name, "");
        self.0.extend_from_slice(json);
    }

    /// Writes a string from its UTF-8.
    #[inline(always)]
    pub(crate) fn text(&mut self, name: &str, text: &[u8]) {
        if needs_escape(text) {
            return self.json(name, "", &String::from_utf8_lossy(text));
        }
        self.raw(name, b"\"");
        self.0.extend_from_slice(text);
        self.0.push(b'"');
    }

    /// Writes a value as serde would, but without its look at each byte.
    #[inline(always)]
    pub(crate) fn text_value(&mut self, name: &str, value: &TextBytes) {
        match value.attach() {
            Some(number) => self.json(name, "", &number),
            None => self.text(name, value.as_bytes()),
        }
    }

    /// Writes a value in base64, as the member `name` with `_b64`.
    pub(crate) fn base64_value(&mut self, name: &str, value: &Base64Bytes) {
        if let Some(number) = value.attach() {
            return self.json(name, "_b64", &number);
        }
        self.name(name, "_b64");
        value.append_to(&mut self.0);
    }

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
