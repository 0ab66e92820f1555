//! The flags of `lock` and `elect`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args as ClapArgs;

use crate::term::arguments::{duration_or_zero, ttl};

#[derive(Debug, ClapArgs)]
pub(crate) struct Lock {
    /// The name of the lock
    pub(crate) name: OsString,
    /// Share it with other holders that use --shared
    #[arg(short, long, conflicts_with_all = ["exclusive", "slots"])]
    pub(crate) shared: bool,
    /// Hold it alone; this is the default
    #[arg(short = 'x', short_alias = 'e', long, conflicts_with = "slots")]
    pub(crate) exclusive: bool,
    /// Allow up to this many holders
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) slots: Option<u32>,
    /// The value that others see; default: HOST:PID
    #[arg(long, value_name = "V")]
    pub(crate) value: Option<OsString>,
    /// Run this line with $SHELL -c, instead of CMD
    #[arg(short = 'c', long = "command", value_name = "LINE", conflicts_with = "command")]
    pub(crate) line: Option<OsString>,
    /// No effect: CMD never inherits the lock
    #[arg(long = "close")]
    _close: bool,
    #[command(flatten)]
    pub(crate) claim: Claim,
    /// The command to run; without one, the lock is held until stdin ends
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Elect {
    /// The name of the election
    pub(crate) name: OsString,
    /// The value that others see while this command leads
    #[arg(required_unless_present = "observe", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Print the value of the current leader, and of each new one
    #[arg(long, conflicts_with_all = ["value", "nonblock", "wait", "ttl", "command"])]
    pub(crate) observe: bool,
    #[command(flatten)]
    pub(crate) claim: Claim,
    /// The command to run; without one, the lock is held until stdin ends
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

// What holding takes.
#[derive(Debug, ClapArgs)]
pub(crate) struct Claim {
    /// Fail instead of waiting
    #[arg(short = 'n', long, visible_alias = "nb", alias = "nonblocking")]
    pub(crate) nonblock: bool,
    /// Wait at most this long
    #[arg(short, long, value_name = "DURATION", conflicts_with = "nonblock", value_parser = duration_or_zero)]
    pub(crate) wait: Option<Duration>,
    /// The exit code if it is busy with -n, or still busy after -w
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 4)]
    pub(crate) conflict_exit_code: u8,
    /// Release the lock after this time if the holder loses contact
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
}
