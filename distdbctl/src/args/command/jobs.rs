//! The flags of `once`, `queue`, `register` and `render`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};

use crate::args::command::hold::Claim;
use crate::args::command::keys::Source;
use crate::args::{duration, ttl};

#[derive(Debug, ClapArgs)]
pub(crate) struct Once {
    /// The name of the job
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// The period, such as 1d; required
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) per: Duration,
    #[command(flatten)]
    pub(crate) claim: Claim,
    /// The command to run
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Queue {
    /// Add an item at the end
    Push(Push),
    /// Run a command with the oldest free item on its stdin
    Take(Take),
    /// Print id, state, tries and value of each item
    #[command(visible_alias = "ls")]
    List {
        /// The name of the queue
        #[arg(value_parser = name)]
        name: String,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Push {
    /// The name of the queue
    #[arg(value_parser = name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) source: Source,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Take {
    /// The name of the queue
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// Exit 1 instead of waiting if no item is free
    #[arg(short = 'n', long)]
    pub(crate) nonblock: bool,
    /// Go on with the next item; with -n, until none is free
    #[arg(long = "loop")]
    pub(crate) repeats: bool,
    /// Move an item to NAME.failed after this many tries
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) tries: u32,
    /// The maximum time that a worker without contact keeps its item
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// The command to run
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Register {
    /// The name of the service
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// What others see, such as its address
    pub(crate) value: OsString,
    /// A shell command that succeeds while the service is healthy
    #[arg(long, value_name = "CMD", value_parser = shell_line)]
    pub(crate) check: Option<String>,
    /// The pause between two checks
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration, requires = "check")]
    pub(crate) check_every: Duration,
    /// A check that takes longer has failed
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration, requires = "check")]
    pub(crate) check_timeout: Duration,
    /// The last part of the key; default: the node's name
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub(crate) instance: Option<String>,
    /// The maximum time that the entry stays without contact
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// The command of the service
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Render {
    /// The file with the template
    pub(crate) template: PathBuf,
    /// The file to write
    pub(crate) file: PathBuf,
    /// A shell command to run after the file has changed
    #[arg(long, value_name = "CMD", value_parser = shell_line)]
    pub(crate) reload: Option<String>,
    /// Write the file and exit; exit 1 if a key is missing
    #[arg(long)]
    pub(crate) once: bool,
    /// Wait until no key has changed for this long, but at most ten times as long
    #[arg(long, value_name = "DURATION", default_value = "300ms", value_parser = duration)]
    pub(crate) settle: Duration,
}

/// Leaves a key room for its other parts.
const NAME_BYTES_MAX: usize = 256;

/// One part of a key. With a slash, the keys of one name could lie among those of another.
fn name(text: &str) -> Result<String, String> {
    let is_part = !text.contains(|it: char| it == '/' || it.is_control());
    if is_part && (1..=NAME_BYTES_MAX).contains(&text.strip_suffix(".failed").unwrap_or(text).len())
    {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} bytes without a slash or control characters"))
}

/// An empty one, as from a variable that is not set, would always succeed.
fn shell_line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("expected a command".to_owned()) } else { Ok(text.to_owned()) }
}
