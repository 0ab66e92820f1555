//! `incr`: adds to a number. Concurrent increments merge.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use common::ops::request::Request;
use common::ops::{keys, reply};

use crate::support::flags::Writing;
use crate::support::single_request::Ask;
use crate::term::answer::{CommandOutput, Text};
use crate::term::arguments;
use crate::term::error::CliError;

#[derive(Debug, ClapArgs)]
pub(crate) struct Incr {
    /// The counter
    pub(crate) key: OsString,
    /// The amount; it may be negative
    #[arg(allow_negative_numbers = true, default_value_t = 1)]
    pub(crate) delta: i64,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

pub(crate) fn incr(incr: Incr) -> Result<Ask, CliError> {
    let request = Request::Incr(keys::Incr {
        delta: incr.delta,
        acks: incr.writing.acks(),
        context: incr.writing.context,
        ..keys::Incr::new(arguments::key(&incr.key)?)
    });
    let ask = Ask::new(request, |reply: reply::Count| {
        CommandOutput::new(Text::plain(reply.value), reply)
    });
    Ok(ask.once(incr.writing.once))
}
