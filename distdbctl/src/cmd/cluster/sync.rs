//! `sync`: merges the keys of all peers into a node.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::admin;
use distdb_protocol::ops::reply::Synced;
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::error::CliError;
use crate::flags::arguments;
use crate::output::answer::{PrintableAnswer, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct SyncArgs {
    /// Only keys with this prefix; default: all
    pub(crate) prefix: Option<OsString>,
    /// Only print the keys in causal mode that differ
    #[arg(long)]
    pub(crate) dry_run: bool,
}

pub(crate) fn sync(sync: &SyncArgs) -> Result<PreparedRequest, CliError> {
    let prefix = sync.prefix.as_deref().map(arguments::prefix).transpose()?;
    let request = Request::Sync(admin::Sync { prefix, dry_run: sync.dry_run });
    Ok(PreparedRequest::new(request, |reply: Synced| reply))
}

/// Prints the number of changed keys or, for a dry run, the keys that differ.
impl PrintableAnswer for Synced {
    fn text(&self) -> Result<TextOutput, CliError> {
        Ok(match &self.differing {
            Some(keys) => {
                TextOutput::Cells(keys.iter().map(|key| vec![key.as_str().into()]).collect())
            }
            None => TextOutput::plain(self.changed),
        })
    }

    fn note(&self, is_verbose: bool) -> Option<String> {
        let from: Vec<_> = self.from.iter().map(NodeName::as_str).collect();
        let done = if self.differing.is_some() { "compared with" } else { "merged" };
        is_verbose.then(|| format!("{done} the state of {}", from.join(", ")))
    }
}
