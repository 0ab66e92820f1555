//! The flags of `watch`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args as ClapArgs, ValueEnum};
use distdb_protocol::client::prefix::is_folder;
use distdb_protocol::ops::watching::EventKind;

use crate::cmd::ranges::RangeFlags;
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::flags::words;

#[derive(Debug, ClapArgs)]
pub(crate) struct WatchArgs {
    /// The key, or a prefix that ends in /; default: all keys
    #[arg(conflicts_with_all = ["start", "end"])]
    pub(crate) key: Option<OsString>,
    /// Watch all keys that begin with KEY
    #[arg(long, requires = "key")]
    pub(crate) prefix: bool,
    #[command(flatten)]
    pub(crate) bounds: RangeFlags,
    #[command(flatten)]
    pub(crate) binary: BinaryKeysFlag,
    /// Begin at this revision
    #[arg(long, value_name = "N", conflicts_with = "initial")]
    pub(crate) from: Option<u64>,
    /// Stop after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: Option<u64>,
    /// Only changes of these kinds
    #[arg(long, value_name = "KIND", value_enum, value_delimiter = ',')]
    pub(crate) only: Vec<Kind>,
    /// Include the previous value
    #[arg(long)]
    pub(crate) previous: bool,
    /// Begin with the existing keys, as if they had just been stored
    #[arg(long)]
    pub(crate) initial: bool,
    /// Store the position in FILE, and continue from there next time
    #[arg(long, value_name = "FILE", conflicts_with = "binary")]
    pub(crate) cursor: Option<PathBuf>,
    /// Stop with exit code 69 if the node loses contact with the majority
    #[arg(long)]
    pub(crate) require_quorum: bool,
    /// Also print progress notifications: the revision up to which the output is complete
    #[arg(long, conflicts_with = "command")]
    pub(crate) progress: bool,
    /// What to do if CMD fails
    #[arg(long, value_name = "WHAT", value_enum, default_value_t, requires = "command")]
    pub(crate) on_error: WatchCommandErrorPolicy,
    /// When to run CMD
    #[arg(long, value_name = "WHAT", value_enum, default_value_t, requires = "command")]
    pub(crate) deliver: WatchExecGranularity,
    /// The command to run for changes
    #[arg(last = true, value_name = "CMD", conflicts_with = "binary")]
    pub(crate) command: Vec<OsString>,
}

impl WatchArgs {
    /// Whether KEY stands for all keys that begin with it.
    pub(crate) fn is_of_prefix(&self) -> bool {
        self.prefix || self.key.as_ref().is_some_and(|key| is_folder(key.as_encoded_bytes()))
    }
}

words! {
    /// What happened to a key.
    Kind: EventKind {
        /// It was stored
        Put,
        /// It was deleted
        Delete,
        /// Its lease has expired
        Expire,
    }
}

/// What a watch does when its command fails: the values of `--on-error`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum WatchCommandErrorPolicy {
    /// Retry it, with increasing delays
    Retry,
    /// Continue with the next change
    Skip,
    /// Stop with its exit code
    #[default]
    Stop,
}

/// For which changes a watch runs its command: the values of `--deliver`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum WatchExecGranularity {
    /// For each change
    #[default]
    Each,
    /// For the latest waiting change of each key
    Latest,
    /// Once for all waiting changes: they are lines of JSON on stdin
    Batch,
}
