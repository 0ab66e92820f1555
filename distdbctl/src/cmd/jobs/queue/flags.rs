//! The flags of `queue`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use distdb_protocol::client::queue::{self, DELAY_MIN, QueueKeys};
use distdb_protocol::ops::permission::Permission;

use crate::flags::arguments::{duration_or_zero, ttl};
use crate::flags::job_flags::name;
use crate::operands::flags::{IdempotencyFlag, ValueSourceArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// Add an item at the end
    Push(QueuePushArgs),
    /// Run a command with the oldest free item on its stdin
    Take(QueueTakeArgs),
    /// Print id, state, tries and value of each item
    #[command(visible_alias = "ls")]
    List {
        /// The name of the queue
        #[arg(value_parser = name)]
        name: String,
    },
}

impl QueueCommand {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let keys = |name| QueueKeys::named(name).ok();
        Some(match self {
            Self::Push(push) => queue::push_needs(&keys(&push.name)?),
            Self::Take(take) => queue::take_needs(&keys(&take.name)?),
            Self::List { name } => vec![Permission::to_read(keys(name)?.prefix())],
        })
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct QueuePushArgs {
    /// The name of the queue
    #[arg(value_parser = name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) source: ValueSourceArgs,
    #[command(flatten)]
    pub(crate) once: IdempotencyFlag,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct QueueTakeArgs {
    /// The name of the queue
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// Exit 1 instead of waiting if no item is free
    #[arg(short = 'n', long)]
    pub(crate) nonblock: bool,
    /// Continue with the next item; with -n, until none is free
    #[arg(long = "loop")]
    pub(crate) repeats: bool,
    /// Move an item to NAME.failed after this many tries
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) tries: u32,
    /// Delay a failed item this long, and twice as long after each further try
    #[arg(long, value_name = "DURATION", value_parser = delay)]
    pub(crate) retry_after: Option<Duration>,
    /// With --loop: the longest pause after consecutive failures; default: 1m, or 0 with -n
    #[arg(long, value_name = "DURATION", requires = "repeats", value_parser = duration_or_zero)]
    pub(crate) max_pause: Option<Duration>,
    /// After a stop signal, let CMD finish its item for at most this long
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration_or_zero)]
    pub(crate) drain: Duration,
    /// Release the item after this time if the worker loses contact
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// The command to run
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

fn delay(text: &str) -> Result<Duration, String> {
    let delay = duration_or_zero(text)?;
    if delay >= DELAY_MIN { Ok(delay) } else { Err("must be at least 100ms".to_owned()) }
}
