//! The flags that `lock` and `elect` share.

use std::time::Duration;

use clap::Args as ClapArgs;

use crate::flags::arguments::{duration_or_zero, ttl};

// The flags that control how long to wait for a lock, and the TTL of its lease.
#[derive(Debug, ClapArgs)]
pub(crate) struct LockClaimFlags {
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

impl LockClaimFlags {
    /// Returns the user's limit on the wait for the lock, which is zero for `-n`.
    pub(crate) fn wait_max(&self) -> Option<Duration> {
        self.nonblock.then_some(Duration::ZERO).or(self.wait)
    }
}
