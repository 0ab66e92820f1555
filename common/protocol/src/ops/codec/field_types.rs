//! The JSON representation of each type of field.

use std::borrow::Cow;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;

use crate::access::{Right, User, Visible};
use crate::clock::context::Context;
use crate::identity::{ClusterId, InvitationId, LeaseId, NodeId, NodeName};
use crate::invitation::Verifier;
use crate::key::{Key, KeyError};
use crate::modes::{Mode, Resolver};
use crate::ops::Id;
use crate::ops::acks::Acks;
use crate::ops::bytes::{self, Base64Bytes, TextBytes};
use crate::ops::codec::{
    FieldGroup, JsonField, JsonFieldReader, JsonObjectWriter, field_via_serde,
};
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::fault::Direction;
use crate::value::Value;

field_via_serde! {
    bool, u32, u64, usize, i64, f64, String, Vec<String>, Id, Mode, Resolver, Direction, Vec<Id>,
    NodeName, ClusterId, InvitationId, Right, Vec<Right>
}

/// Implements [`JsonField`] as a no-op, for request fields that the node fills in itself after
/// parsing. Such fields never appear in JSON, and are `#[doc(hidden)]`.
macro_rules! added_by_the_node {
    ($($type:ty),*) => {$(
        impl JsonField for $type {
            fn take(_: &mut JsonFieldReader<'_>, _: &str) -> Result<Option<Self>, Failure> {
                Ok(None)
            }

            fn put(&self, _: &str, _: &mut JsonObjectWriter) {}
        }
    )*};
}

added_by_the_node!(Verifier, Visible, Arc<User>, NodeId);

impl JsonField for Context {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(text) = from.read_text(name)? else { return Ok(None) };
        let context: Result<Self, _> = text.parse();
        context.map(Some).map_err(|error| from.invalid(name, &error.to_string()))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", &self.to_string());
    }
}

/// In JSON, `acks` is a positive number, `"majority"` or `"all"`.
impl JsonField for Acks {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a positive number, majority or all")]
        enum AcksJson {
            Nodes(NonZeroU32),
            Word(String),
        }
        Ok(Some(match from.read(name)? {
            None => return Ok(None),
            Some(AcksJson::Nodes(nodes)) => Self::Nodes(nodes.get()),
            Some(AcksJson::Word(word)) => match word.parse() {
                Ok(word @ (Self::Majority | Self::All)) => word,
                Ok(Self::Nodes(_)) | Err(_) => {
                    return Err(from.invalid(name, "expected a positive number, majority or all"));
                }
            },
        }))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        match self {
            Self::Nodes(nodes) => nodes.put(name, to),
            Self::Majority | Self::All => to.json(name, "", &self.to_string()),
        }
    }
}

impl<T: JsonField> JsonField for Option<T> {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        T::take(from, name).map(|taken| taken.map(T::or_none))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        if let Some(value) = self {
            value.put(name, to);
        }
    }
}

impl<T: FieldGroup> JsonField for Vec<T> {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        from.objects(name)
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.objects(name, self, T::write);
    }
}

/// In JSON, a duration is a number of milliseconds.
impl JsonField for Duration {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        from.read(name).map(|ms| ms.map(Self::from_millis))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", &u64::try_from(self.as_millis()).unwrap_or(u64::MAX));
    }
}

impl JsonField for Key {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let key = match from.read_encoded(name)? {
            Some(bytes) => Some(Self::from_bytes(&bytes)),
            None => from.read_text(name)?.map(|text| Self::try_from(&*text)),
        };
        key.transpose().map_err(|error| key_failure(from.invalid(name, &error.to_string()), error))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", self);
    }
}

/// Sets the code of `failure` to match the key error: `too_large` or `bad_request`.
pub(in crate::ops) fn key_failure(failure: Failure, error: KeyError) -> Failure {
    let code = match error {
        KeyError::TooLong(_) | KeyError::BinaryTooLong(_) => ErrorCode::TooLarge,
        KeyError::Empty | KeyError::Control(_) => ErrorCode::BadRequest,
    };
    Failure { code, ..failure }
}

/// In JSON, a value is either a plain string or base64. The base64 form has the suffix `_b64` on
/// its field name, as in `value_b64`.
impl JsonField for Value {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let text = from.read_long::<TextBytes>(name, "")?;
        bytes::join(text, from.read_long::<Base64Bytes>(name, "_b64")?)
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        match bytes::split_shortest(self.clone()) {
            (None, Some(base64)) => to.base64_value(name, &base64),
            (text, _) => {
                if let Some(text) = &text {
                    to.text_value(name, text);
                }
            }
        }
    }
}

impl JsonField for LeaseId {
    fn take(from: &mut JsonFieldReader<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let Some(text) = from.read::<Cow<'_, str>>(name)? else { return Ok(None) };
        let wrong = || format!("{text:?} is not a lease id; expected up to 16 hexadecimal digits");
        text.parse().map(Some).map_err(|_| from.invalid(name, &wrong()))
    }

    fn put(&self, name: &str, to: &mut JsonObjectWriter) {
        to.json(name, "", &self.to_string());
    }

    /// Returns `None` for the lease id 0, which means "no lease" as in etcd.
    fn or_none(self) -> Option<Self> {
        Self::or_none(self)
    }
}
