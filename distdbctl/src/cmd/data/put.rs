//! `put`: stores a value.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::Args as ClapArgs;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::{keys, reply};
use distdb_protocol::time::millis;
use distdb_protocol::value::Value;

use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::items::written;
use crate::cmd::ranges;
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::error::CliError;
use crate::operands::flags::{
    ConditionFlags, PutConditionFlags, ValueSourceArgs, WriteFlags, check_acks, conditions,
};
use crate::operands::{checked_value, value};
use crate::output::answer::{self, CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct PutArgs {
    /// The key: 1 to 1,024 bytes of UTF-8 without control characters
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) source: ValueSourceArgs,
    #[command(flatten)]
    pub(crate) guard: ConditionFlags,
    #[command(flatten)]
    pub(crate) put_guard: PutConditionFlags,
    #[command(flatten)]
    pub(crate) writing: WriteFlags,
    #[command(flatten)]
    pub(crate) binary: BinaryKeysFlag,
}

impl PutArgs {
    /// Returns the arguments of `put KEY VALUE` without any flags.
    pub(crate) fn plain(key: &OsStr, value: &OsStr) -> Self {
        let source = ValueSourceArgs { value: Some(value.into()), is_literal: false };
        Self {
            key: key.into(),
            source,
            guard: ConditionFlags::default(),
            put_guard: PutConditionFlags::default(),
            writing: WriteFlags::default(),
            binary: BinaryKeysFlag::default(),
        }
    }
}

/// Prepares the request for `put`. The value is read last, after all arguments have been checked.
pub(crate) fn put(put: PutArgs) -> Result<PreparedRequest, CliError> {
    let guard = put.put_guard;
    let previous = put.guard.previous;
    let if_value = guard.if_value.map(|value| checked_value(value.as_bytes().to_vec()));
    let conditions = Conditions {
        if_absent: guard.if_absent,
        if_exists: guard.if_exists,
        if_value: if_value.transpose()?,
        ..conditions(&put.guard)
    };
    let operation = keys::Put {
        acks: put.writing.acks(),
        context: put.writing.context,
        conditions,
        lease: guard.lease,
        ttl_ms: guard.ttl.map(millis),
        previous,
        ..keys::Put::new(put.binary.key(&put.key)?, Value::default())
    };
    let keeps = guard.keep_value || guard.keep_lease;
    check_acks(operation.takes_consensus() || keeps, operation.acks)?;
    let operation = if guard.keep_value {
        operation
    } else {
        keys::Put { value: value(&put.source)?, ..operation }
    };
    if keeps {
        let prepared = ranges::put_keeping(operation, guard.keep_value, guard.keep_lease);
        return Ok(prepared.once(put.writing.once));
    }
    let request = Request::Put(operation);
    let prepared = if previous {
        PreparedRequest::trying(request, |reply: reply::Written| {
            let value = answer::value(&reply.previous, &reply.previous_b64)?;
            Ok(CommandOutput::new(TextOutput::Previous(reply.revision.to_string(), value), reply))
        })
    } else {
        PreparedRequest::new(request, written)
    };
    Ok(prepared.once(put.writing.once))
}
