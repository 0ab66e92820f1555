//! The flags of `fault`.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};

use crate::args::{duration_or_zero, offset, rate};

/// `fault`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Fault {
    /// Cut all links
    Isolate(Ways),
    /// Cut the links to some peers
    Partition {
        /// Their names
        #[arg(required = true)]
        peers: Vec<String>,
        #[command(flatten)]
        ways: Ways,
    },
    /// Lose messages
    Drop {
        /// The peer's name, or '*' for all
        peer: String,
        /// The probability, 0 to 1
        probability: f64,
        #[command(flatten)]
        ways: Ways,
    },
    /// Delay messages
    Delay {
        /// The peer's name, or '*' for all
        peer: String,
        /// The additional time
        #[arg(value_parser = duration_or_zero)]
        duration: Duration,
        #[command(flatten)]
        ways: Ways,
    },
    /// Deliver messages twice
    Duplicate {
        /// The peer's name, or '*' for all
        peer: String,
        /// The probability, 0 to 1
        probability: f64,
        #[command(flatten)]
        ways: Ways,
    },
    /// Limit what the node sends, as a thin link would
    Rate {
        /// The peer's name, or '*' for all
        peer: String,
        /// Bytes a second on each connection, such as 250K; at least 4K
        #[arg(value_name = "SIZE", value_parser = rate)]
        bytes: u32,
    },
    /// Slow down each sync of the node's disk
    Disk {
        /// The additional time
        #[arg(value_parser = duration_or_zero)]
        duration: Duration,
    },
    /// Shift the node's wall clock
    Clock {
        /// The offset; negative: the clock is slow
        #[arg(value_name = "OFFSET", allow_hyphen_values = true, value_parser = offset)]
        ms: i64,
    },
    /// Print the active faults
    List,
    /// End all faults, or only those of the links to some peers
    Heal {
        /// Their names
        peers: Vec<String>,
    },
}

// Which way a fault works. Both, if none is named.
#[derive(Debug, Clone, Copy, ClapArgs)]
pub(crate) struct Ways {
    /// Only messages from the peer
    #[arg(long = "in", conflicts_with = "outward")]
    pub(crate) inward: bool,
    /// Only messages to the peer
    #[arg(long = "out")]
    pub(crate) outward: bool,
}
