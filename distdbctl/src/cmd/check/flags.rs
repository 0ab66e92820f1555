//! The flags of `check`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};
use distdb_protocol::access::Right;
use distdb_protocol::ops::permission::Permission;

use crate::flags::FreshnessFlags;
use crate::flags::arguments::duration;

/// The subcommands of `check`, which test the consistency guarantees of a running cluster.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum CheckCommand {
    /// Check that all responses are linearizable (raft mode)
    Linearizable {
        #[command(flatten)]
        load: CheckLoadArgs,
        #[command(flatten)]
        freshness: FreshnessFlags,
    },
    /// Check that sessions see causes before effects, and that no acknowledged write is lost
    /// (causal mode)
    Causal {
        #[command(flatten)]
        load: CheckLoadArgs,
    },
    /// Check whether all nodes end up with the same keys
    Converge {
        #[command(flatten)]
        load: CheckLoadArgs,
    },
    /// Check whether watches report each change once, and in order (raft mode)
    Watch {
        #[command(flatten)]
        load: CheckLoadArgs,
    },
}

impl CheckCommand {
    pub(crate) fn load(&self) -> &CheckLoadArgs {
        let (Self::Linearizable { load, .. }
        | Self::Causal { load }
        | Self::Converge { load }
        | Self::Watch { load }) = self;
        load
    }
}

// The flags that set the load and the faults of a check.
#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct CheckLoadArgs {
    /// The number of keys that the clients share
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub(crate) keys: u16,
    /// The prefix of all keys; it selects the mode
    #[arg(long, value_name = "PREFIX", default_value = "check/")]
    pub(crate) prefix: OsString,
    /// The number of clients
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) clients: u16,
    /// The number of operations; default: 10000, or no limit with --duration
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(crate) operations: Option<u64>,
    /// The duration; with --operations, they are spread over it
    #[arg(long, value_parser = duration)]
    pub(crate) duration: Option<Duration>,
    /// Inject faults during the run (daemons with --enable-faults): all kinds except kill, or the
    /// given ones
    #[arg(long, value_name = "KIND", value_enum, value_delimiter = ',', num_args = 0..=1, default_missing_value = "isolate,partition,one-way,delay,drop,pause")]
    pub(crate) faults: Vec<InjectedFaultKind>,
}

impl CheckLoadArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let is_signal = |kind| matches!(kind, InjectedFaultKind::Pause | InjectedFaultKind::Kill);
        Some(vec![if self.faults.iter().copied().all(is_signal) {
            Permission::to_change(self.prefix.to_str()?)
        } else {
            Permission::new([Right::Admin], "")
        }])
    }
}

/// The kinds of fault that `check --faults` can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum InjectedFaultKind {
    /// One node loses all links
    Isolate,
    /// The link between two nodes is cut
    Partition,
    /// One node can only send, or only receive
    OneWay,
    /// The messages of a node are delayed
    Delay,
    /// Many messages of a node are lost
    Drop,
    /// A daemon is paused
    Pause,
    /// A daemon is killed, and not restarted by distdbctl
    Kill,
}

impl InjectedFaultKind {
    /// The fault kind's name, as it is written in `--faults`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Isolate => "isolate",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::Delay => "delay",
            Self::Drop => "drop",
            Self::Pause => "pause",
            Self::Kill => "kill",
        }
    }
}
