//! The flags of `bench`.

use std::time::Duration;

use clap::{Args as ClapArgs, ValueEnum};
use distdb_input::size;
use distdb_protocol::key::check_prefix;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::sizes::VALUE_BYTES_MAX;

use crate::flags::FreshnessFlags;
use crate::flags::arguments::duration;

#[derive(Debug, Clone, ClapArgs)]
pub(crate) struct BenchArgs {
    /// The operation of the clients
    #[arg(long, value_enum, default_value_t = BenchOperation::Put)]
    pub(crate) op: BenchOperation,
    /// The number of clients
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) clients: u16,
    /// The duration of the run
    #[arg(long, default_value = "5s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// The size of the values, such as 256 or 64K
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = value_size)]
    pub(crate) value_size: usize,
    /// The number of keys
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keys: u32,
    /// The prefix of the keys; it selects the mode
    #[arg(long, value_name = "PREFIX", default_value = "bench/", value_parser = key_prefix)]
    pub(crate) key_prefix: String,
    /// How many nodes must have a put on disk before it is acknowledged
    #[arg(long, value_name = "N|majority|all", default_value_t)]
    pub(crate) acks: Acks,
    /// The number of watches, for --op watch
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) watchers: u32,
    /// The number of their connections
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) connections: u16,
    /// Don't delete the keys at the end
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) freshness: FreshnessFlags,
}

/// What a client of the benchmark does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum BenchOperation {
    /// Store values
    Put,
    /// Read values
    Get,
    /// Read up to 100 keys and values
    List,
    /// Read up to 1,000 keys and values
    Range,
    /// Replace a value if it has not changed: compare and swap
    Cas,
    /// Write a key that many clients watch
    Watch,
}

impl BenchArgs {
    pub(crate) fn needs(&self) -> Vec<Permission> {
        vec![Permission::to_change(&self.key_prefix)]
    }
}

/// Parses `--key-prefix`. Each key of the benchmark is this prefix followed by digits.
fn key_prefix(text: &str) -> Result<String, String> {
    if text.len() > KEY_PREFIX_BYTES_MAX {
        return Err(format!("must be at most {KEY_PREFIX_BYTES_MAX} bytes"));
    }
    check_prefix(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// The longest `--key-prefix`, so that the prefix and the digits after it still fit in a key.
const KEY_PREFIX_BYTES_MAX: usize = 1_000;

pub(crate) fn value_size(text: &str) -> Result<usize, String> {
    let size = usize::try_from(size::read(text)?).ok().filter(|size| *size <= VALUE_BYTES_MAX);
    size.ok_or_else(|| "must be at most 1M".to_owned())
}
