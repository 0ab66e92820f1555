//! The flags that are shared by all commands, or by all commands that read.

pub(crate) mod arguments;
pub(crate) mod job_flags;
pub(crate) mod ssh_logins;

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{FalseyValueParser, NonEmptyStringValueParser};
use clap::{Args as ClapArgs, ValueEnum};
use distdb_protocol::ops::keys::Read;
use serde::{Deserialize, Serialize};

use crate::flags::arguments::duration;
use crate::flags::ssh_logins::SshLogins;

// The consistency of a read. Without a flag, the default of the keys' mode applies.
#[derive(Debug, Clone, Copy, Default, ClapArgs)]
pub(crate) struct FreshnessFlags {
    /// The consistency of the read
    #[arg(long, value_enum, value_name = "HOW")]
    read: Option<ReadLevel>,
    /// What users of other stores try first.
    #[arg(long, hide = true, conflicts_with = "read")]
    stale: bool,
}

impl FreshnessFlags {
    pub(crate) fn read(self) -> Option<Read> {
        if self.stale { Some(Read::Stale) } else { self.read.map(Into::into) }
    }
}

words! {
    /// The values of `--read`.
    ReadLevel: Read {
        /// The latest state; the default in raft mode
        Linearizable,
        /// This node's copy, but not older than what the session has seen; the default with
        /// --session
        Session,
        /// This node's copy, even if it is out of date or there is no majority
        Stale,
    }
}

/// The flags that every command accepts, either before or after the command's name.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct GlobalFlags {
    /// The daemon's control socket
    #[arg(long, global = true, env = "DISTDB_SOCKET", value_name = "PATH")]
    pub(crate) socket: Vec<OsString>,

    /// The node's name; its socket is in the runtime directory
    #[arg(long, global = true, env = "DISTDB_NODE", value_name = "NAME", value_delimiter = ',')]
    pub(crate) node: Vec<String>,

    /// The directory with the sockets of the nodes
    #[arg(long, global = true, env = "DISTDB_RUNTIME_DIR", value_name = "DIR")]
    pub(crate) runtime_dir: Option<OsString>,

    /// Use the node on another machine, over ssh
    #[arg(short = 'H', long, global = true, env = "DISTDB_HOST", value_name = "[USER@]HOST", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) host: Option<String>,
    #[arg(skip)]
    pub(crate) logins: Arc<SshLogins>,

    /// Trust a daemon that runs as this user
    #[arg(long, global = true, env = "DISTDB_DAEMON_USER", value_name = "USER")]
    pub(crate) daemon_user: Option<String>,

    /// A session file: commands that share it never read older data than before
    #[arg(long, global = true, env = "DISTDB_SESSION", value_name = "FILE")]
    pub(crate) session: Option<OsString>,

    /// How long to wait for a response, including connecting and retries
    #[arg(long, global = true, env = "DISTDB_TIMEOUT", value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,
    /// Whether the timeout was given, as a flag or in the environment.
    #[arg(skip)]
    pub(crate) is_timeout_given: bool,

    /// The format of stdout
    #[arg(
        short,
        long,
        global = true,
        env = "DISTDB_OUTPUT",
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    pub(crate) output: OutputFormat,

    /// Print no messages on stderr
    #[arg(short, long, global = true, env = "DISTDB_QUIET", value_parser = FalseyValueParser::new())]
    pub(crate) quiet: bool,

    /// Print more details
    #[arg(short, long, global = true, env = "DISTDB_VERBOSE", value_parser = FalseyValueParser::new())]
    pub(crate) verbose: bool,
}

/// The values of `--output`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum OutputFormat {
    /// Text, with tabs between columns
    #[default]
    Text,
    /// One JSON object per line
    Json,
    /// The bytes of the value, unchanged
    Raw,
}

/// Defines a clap enum that mirrors an enum of `distdb_protocol`, and adds help texts.
macro_rules! words {
    ($(#[$about:meta])* $name:ident: $of:ty { $($(#[$help:meta])* $word:ident,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
        pub(crate) enum $name {
            $($(#[$help])* $word,)*
        }

        impl From<$name> for $of {
            fn from(word: $name) -> Self {
                match word {
                    $($name::$word => Self::$word,)*
                }
            }
        }
    };
}

pub(crate) use words;
