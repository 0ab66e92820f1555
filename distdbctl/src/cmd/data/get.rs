//! `get`: prints the value of a key.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::clock::context::Context;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::{keys, reply};

use crate::cmd::prepared_request::PreparedRequest;
use crate::cmd::printing::siblings;
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::FreshnessFlags;
use crate::operands::flags::AsOfFlags;
use crate::output::answer::{self, PrintableAnswer, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct GetArgs {
    /// The key
    pub(crate) key: OsString,
    /// Print all concurrent values, one per line: value, NODE:COUNTER of its write, time
    #[arg(long)]
    pub(crate) siblings: bool,
    /// Wait until the node has the writes in this `context`, from an earlier response (causal mode)
    #[arg(long, value_name = "TEXT")]
    pub(crate) context: Option<Context>,
    #[command(flatten)]
    pub(crate) when: AsOfFlags,
    #[command(flatten)]
    pub(crate) freshness: FreshnessFlags,
    #[command(flatten)]
    pub(crate) binary: BinaryKeysFlag,
}

pub(crate) fn get(get: GetArgs) -> Result<PreparedRequest, CliError> {
    let request = Request::Get(keys::Get {
        read: get.freshness.read(),
        context: get.context,
        at: get.when.moment(),
        ..keys::Get::new(get.binary.key(&get.key)?)
    });
    Ok(if get.siblings {
        PreparedRequest::trying(request, siblings::shown)
    } else {
        PreparedRequest::new(request, |reply: reply::Get| reply)
    })
}

/// Prints the value and a newline. For a set, prints one element per line.
impl PrintableAnswer for reply::Get {
    fn text(&self) -> Result<TextOutput, CliError> {
        let Some(item) = &self.item else { return Ok(TextOutput::NOTHING) };
        let value = answer::of(item)?;
        Ok(if self.conflict || self.siblings.is_empty() {
            TextOutput::Value(value)
        } else {
            TextOutput::Set(siblings::elements(&self.siblings)?, value)
        })
    }

    fn note(&self, _is_verbose: bool) -> Option<String> {
        let key = self.item.as_ref().filter(|_| self.conflict).map(|item| &item.key)?;
        let siblings = self.siblings.len();
        Some(format!(
            "the key has {siblings} siblings (concurrent values); see distdbctl \
             conflicts show {key}"
        ))
    }

    fn exit(&self) -> CliExitCode {
        match (self.found, self.conflict) {
            (false, _) => CliExitCode::NO,
            (true, true) => CliExitCode::CONFLICT,
            (true, false) => CliExitCode::DONE,
        }
    }
}
