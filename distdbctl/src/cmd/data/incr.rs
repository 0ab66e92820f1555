//! `incr`: adds to a number. Concurrent increments merge.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::{keys, reply};

use crate::cmd::prepared_request::PreparedRequest;
use crate::error::CliError;
use crate::flags::arguments;
use crate::operands::flags::WriteFlags;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct IncrArgs {
    /// The counter
    pub(crate) key: OsString,
    /// The amount; it may be negative
    #[arg(allow_negative_numbers = true, default_value_t = 1)]
    pub(crate) delta: i64,
    #[command(flatten)]
    pub(crate) writing: WriteFlags,
}

pub(crate) fn incr(incr: IncrArgs) -> Result<PreparedRequest, CliError> {
    let request = Request::Incr(keys::Incr {
        delta: incr.delta,
        acks: incr.writing.acks(),
        context: incr.writing.context,
        ..keys::Incr::new(arguments::key(&incr.key)?)
    });
    let prepared = PreparedRequest::new(request, |reply: reply::Count| {
        CommandOutput::new(TextOutput::plain(reply.value), reply)
    });
    Ok(prepared.once(incr.writing.once))
}
