//! The flags of the data model: conditions, history, transactions, leases, export and import.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};
use common::identity::LeaseId;
use common::ops::keys::Moment;
use common::ops::request::OnceId;
use distdb_input::time::Clock;

use crate::args::command::keys::Freshness;
use crate::args::duration;

// Under what a key is written, in raft mode.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct Guard {
    /// Only if the key was last written at this revision (0: does not exist); else exit 3 (raft mode)
    #[arg(long, value_name = "N")]
    pub(crate) if_revision: Option<u64>,
    /// Only if the lock has had no holder after the one with this token; else exit 3 (raft mode)
    #[arg(long, value_name = "TOKEN")]
    pub(crate) fence: Option<u64>,
    /// Print the previous value, if there was one (raft mode)
    #[arg(long)]
    pub(crate) previous: bool,
}

// What a put can have besides, in raft mode.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct PutGuard {
    /// Only if the key does not exist; else exit 3 (raft mode)
    #[arg(long, conflicts_with = "if_exists")]
    pub(crate) if_absent: bool,
    /// Only if the key exists; else exit 3 (raft mode)
    #[arg(long)]
    pub(crate) if_exists: bool,
    /// Only if the key has this value; else exit 3 (raft mode)
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    pub(crate) if_value: Option<OsString>,
    /// Delete the key after this time, unless it is put again (raft mode)
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "lease")]
    pub(crate) ttl: Option<Duration>,
    /// Delete the key when this lease expires (raft mode)
    #[arg(long, value_name = "ID")]
    pub(crate) lease: Option<LeaseId>,
}

// That something is done once.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct Once {
    /// Do it only once per day for this id, even if it is repeated anywhere (raft mode)
    #[arg(long, value_name = "ID", value_parser = once_id)]
    pub(crate) once: Option<OnceId>,
}

fn once_id(text: &str) -> Result<OnceId, String> {
    OnceId::new(text.into()).ok_or_else(|| "expected 1 to 256 bytes".to_owned())
}

// A point of history.
#[derive(Debug, Clone, Copy, Default, ClapArgs)]
pub(crate) struct When {
    /// As of this revision (raft mode)
    #[arg(long, value_name = "N", conflicts_with = "at")]
    pub(crate) rev: Option<u64>,
    /// As of this time: '10 min ago', '2026-01-31 12:00 local', 2026-01-31T12:00:00Z or @SECONDS;
    /// without a zone, UTC (raft mode)
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true, value_parser = unix_ms)]
    pub(crate) at: Option<u64>,
}

impl When {
    pub(crate) fn moment(self) -> Option<Moment> {
        self.rev.map(Moment::Revision).or(self.at.map(Moment::UnixMs))
    }
}

/// A point in time, in milliseconds since 1970.
fn unix_ms(text: &str) -> Result<u64, String> {
    let is_revision = text.parse::<u64>().is_ok();
    let explain =
        |why| if is_revision { format!("{why}, or --rev {text} for a revision") } else { why };
    Clock::system().read(text).map(|it| it.unix_ms).map_err(explain)
}

#[derive(Debug, ClapArgs)]
pub(crate) struct History {
    /// The key
    pub(crate) key: OsString,
    /// The number of changes, the latest ones
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Diff {
    /// The older revision
    pub(crate) from: u64,
    /// The newer revision; default: the latest
    pub(crate) to: Option<u64>,
    /// Only keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Revert {
    /// The key
    pub(crate) key: OsString,
    /// Restore its value as of this revision
    pub(crate) revision: u64,
    #[command(flatten)]
    pub(crate) once: Once,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Compact {
    /// The first revision to keep
    #[arg(required_unless_present = "keep", conflicts_with = "keep")]
    pub(crate) revision: Option<u64>,
    /// Keep changes up to this age
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) keep: Option<Duration>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Txn {
    /// The transaction, as text or JSON; default, or '-': stdin
    pub(crate) text: Option<OsString>,
    /// Read it from this file
    #[arg(short, long, conflicts_with = "text")]
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) once: Once,
}

impl Txn {
    /// Whether neither a word nor a file has it.
    pub(crate) fn is_from_stdin(&self) -> bool {
        let is_stdin = |text: &OsStr| text == "-";
        self.text.as_deref().is_none_or(is_stdin)
            && self.file.as_deref().map(Path::as_os_str).is_none_or(is_stdin)
    }
}

/// `lease`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Lease {
    /// Create a lease, and print its id
    Grant {
        /// Its duration without renewal
        #[arg(value_parser = duration)]
        ttl: Duration,
        /// Its id: up to 16 hexadecimal digits
        #[arg(long, value_name = "ID")]
        id: Option<LeaseId>,
        #[command(flatten)]
        once: Once,
    },
    /// Show the time and the keys of a lease
    Show {
        /// Its id
        id: LeaseId,
    },
    /// List all leases
    #[command(visible_alias = "ls")]
    List,
    /// Renew a lease for its whole duration
    Renew {
        /// Its id
        id: LeaseId,
    },
    /// Keep a lease alive until this command is stopped; exit 6 if it is lost
    Keep {
        /// Its id
        id: LeaseId,
    },
    /// End a lease, delete its keys, and print their number
    Revoke {
        /// Its id
        id: LeaseId,
        #[command(flatten)]
        once: Once,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Export {
    /// Only keys with this prefix
    pub(crate) prefix: Option<OsString>,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Import {
    /// The input file; default, or '-': stdin
    pub(crate) file: Option<PathBuf>,
    /// What to do if a key exists
    #[arg(long, value_enum, default_value_t = OnConflict::Fail)]
    pub(crate) on_conflict: OnConflict,
    /// Accept an export that is not whole, such as some of its lines
    #[arg(long)]
    pub(crate) partial: bool,
    /// The format of the input; default: recognise it
    #[arg(long, value_enum, value_name = "FORMAT", ignore_case = true)]
    pub(crate) from: Option<Origin>,
    /// Put this before each key, such as app/
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
}

/// The formats that `import` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Origin {
    /// The output of etcdctl get -w json
    Etcd,
    /// The output of consul kv export
    Consul,
    /// Lines of NAME=VALUE
    #[value(alias = "dotenv")]
    Env,
    /// Objects with key and value, or flat ones; nothing is base64 but value_b64
    #[value(alias = "ndjson")]
    Json,
    /// Objects in which each field is a key; nested ones are stored as JSON
    Flat,
}

/// What `import` does with a key that exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnConflict {
    /// Keep the existing value
    Skip,
    /// Replace it
    Overwrite,
    /// Stop with exit code 3, and name the key
    Fail,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_told_in_three_ways() {
        assert_eq!(unix_ms("@1.5"), Ok(1_500));
        assert_eq!(unix_ms("@1795629846.097"), Ok(1_795_629_846_097));
        assert_eq!(unix_ms("1970-01-01T00:01:00Z"), Ok(60_000));
        let now = unix_ms("0s ago").expect("a time");
        let then = unix_ms("10 min ago").expect("a time");
        assert!((599_000..=601_000).contains(&(now - then)));
        for wrong in ["", "soon", "@", "@-1", "ago", "10 min", "1960-01-01T00:00:00Z"] {
            assert!(unix_ms(wrong).is_err(), "{wrong:?}");
        }
    }
}
