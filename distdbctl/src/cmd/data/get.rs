//! `get`: prints the value of a key.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use common::clock::context::Context;
use common::ops::request::Request;
use common::ops::{keys, reply};

use crate::support::binary_keys::Binary;
use crate::support::flags::When;
use crate::support::printing::siblings;
use crate::support::single_request::Ask;
use crate::term::answer::{self, Answer, Text};
use crate::term::error::CliError;
use crate::term::exit::Exit;
use crate::term::flags::Freshness;

#[derive(Debug, ClapArgs)]
pub(crate) struct Get {
    /// The key
    pub(crate) key: OsString,
    /// Print all concurrent values, one per line: value, NODE:COUNTER of its write, time
    #[arg(long)]
    pub(crate) siblings: bool,
    /// Wait until the node has the writes in this `context`, from an earlier response (causal mode)
    #[arg(long, value_name = "TEXT")]
    pub(crate) context: Option<Context>,
    #[command(flatten)]
    pub(crate) when: When,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
    #[command(flatten)]
    pub(crate) binary: Binary,
}

pub(crate) fn get(get: Get) -> Result<Ask, CliError> {
    let request = Request::Get(keys::Get {
        read: get.freshness.read(),
        context: get.context,
        at: get.when.moment(),
        ..keys::Get::new(get.binary.key(&get.key)?)
    });
    Ok(if get.siblings {
        Ask::trying(request, siblings::shown)
    } else {
        Ask::new(request, |reply: reply::Get| reply)
    })
}

/// The value and a newline; of a set the elements, a line each.
impl Answer for reply::Get {
    fn text(&self) -> Result<Text, CliError> {
        let Some(item) = &self.item else { return Ok(Text::NOTHING) };
        let value = answer::of(item)?;
        Ok(if self.conflict || self.siblings.is_empty() {
            Text::Value(value)
        } else {
            Text::Set(siblings::elements(&self.siblings)?, value)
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

    fn exit(&self) -> Exit {
        match (self.found, self.conflict) {
            (false, _) => Exit::NO,
            (true, true) => Exit::CONFLICT,
            (true, false) => Exit::DONE,
        }
    }
}
