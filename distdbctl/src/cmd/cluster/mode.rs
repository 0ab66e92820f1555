//! `mode`: chooses how the keys with a prefix are replicated.

use std::ffi::OsString;

use clap::Subcommand;
use distdb_protocol::modes::{self, Resolver, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::cluster::Modes;
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::error::CliError;
use crate::flags::arguments;
use crate::flags::words;
use crate::output::answer::{CommandOutput, TextOutput};

/// The subcommands of `mode`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum ModeCommand {
    /// Print the table of prefixes; the longest matching prefix decides
    #[command(visible_alias = "ls")]
    List,
    /// Set the mode for the keys with a prefix, and print the table
    Set {
        /// The prefix of the keys
        prefix: OsString,
        /// Their replication mode
        #[arg(value_enum)]
        mode: ModeName,
        /// How concurrent writes are merged (causal mode; default: siblings)
        #[arg(long, value_enum, value_name = "NAME")]
        resolver: Option<ResolverName>,
        /// Only check whether it is possible
        #[arg(long)]
        dry_run: bool,
    },
}

words! {
    /// The replication modes that `mode set` accepts.
    ModeName: modes::Mode {
        /// Sent to all connected peers: the fastest mode, but writes may be lost
        Broadcast,
        /// On this node's disk, then on all others: always writable, keeps concurrent writes
        Causal,
        /// On the disks of a majority: strongly consistent
        Raft,
    }
}

words! {
    /// The values of `--resolver`.
    ResolverName: modes::Resolver {
        /// The latest wins, and all are kept until a client resolves the conflict
        Siblings,
        /// The latest wins
        Lww,
        /// The largest number wins
        Max,
        /// The smallest number wins
        Min,
        /// A counter: incr adds to it
        Counter,
        /// A set: add and remove change it
        Set,
    }
}

pub(crate) fn mode(mode: ModeCommand) -> Result<PreparedRequest, CliError> {
    let request = match mode {
        ModeCommand::List => Request::Modes,
        ModeCommand::Set { prefix, mode, resolver, dry_run } => {
            let rule = Rule::new(mode.into(), resolver.map(Into::into));
            let rule =
                rule.ok_or_else(|| CliError::usage("--resolver applies only to causal mode"))?;
            Request::ModeSet(ModeSet { dry_run, ..ModeSet::new(arguments::prefix(&prefix)?, rule) })
        }
    };
    Ok(PreparedRequest::new(request, |reply: Modes| {
        let rows = reply.modes.iter().map(|row| {
            let resolver = row.resolver.map_or("-", Resolver::as_str);
            vec![row.prefix.clone(), row.mode.as_str().to_owned(), resolver.to_owned()]
        });
        CommandOutput::new(
            TextOutput::Table(&["prefix", "mode", "resolver"], rows.collect()),
            reply,
        )
    }))
}
