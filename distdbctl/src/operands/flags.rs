//! The groups of flags that several commands for keys share.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_input::time::Clock;
use distdb_protocol::clock::context::Context;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::compare::Conditions;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::request::OnceId;

use crate::error::CliError;
use crate::flags::arguments::duration;
use crate::output::CliOutputStreams;

// The flags of every command that writes a key.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct WriteFlags {
    /// How many nodes must have the write on disk before it is acknowledged (causal mode)
    #[arg(long, value_name = "N|majority|all")]
    acks: Option<Acks>,
    /// The writes that you have seen: the `context` of an earlier response (causal mode)
    #[arg(long, value_name = "TEXT")]
    pub(crate) context: Option<Context>,
    #[command(flatten)]
    pub(crate) once: IdempotencyFlag,
}

impl WriteFlags {
    pub(crate) fn acks(&self) -> Acks {
        self.acks.unwrap_or_default()
    }
}

// A value that is given on the command line, or read from stdin.
#[derive(Debug, ClapArgs)]
pub(crate) struct ValueSourceArgs {
    /// The value, up to 1 MiB (1.5 in raft mode); default, or '-': stdin
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Whether the value is stored as typed, even if it is `-` or `@FILE`. That is so after `--`,
    /// and for `-` in a batch.
    #[arg(skip)]
    pub(crate) is_literal: bool,
}

impl ValueSourceArgs {
    pub(crate) fn is_stdin(&self) -> bool {
        self.value.as_ref().is_none_or(|value| value == "-" && !self.is_literal)
    }
}

// The conditions that `put` and `delete` share, and `--previous` (raft mode).
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct ConditionFlags {
    /// Only if the key was last written at this revision (0: does not exist); else exit 3 (raft
    /// mode)
    #[arg(long, value_name = "N")]
    pub(crate) if_revision: Option<u64>,
    /// Only if this fencing token is that of the lock's latest holder; else exit 6 (raft mode)
    #[arg(long, value_name = "TOKEN")]
    pub(crate) fence: Option<u64>,
    /// Print the previous value, if there was one (raft mode)
    #[arg(long)]
    pub(crate) previous: bool,
}

// The further conditions and lease options of `put` (raft mode).
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct PutConditionFlags {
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
    /// Keep the lease of the key, which must exist; else exit 1 (raft mode)
    #[arg(long, conflicts_with_all = ["lease", "ttl", "if_absent", "fence"])]
    pub(crate) keep_lease: bool,
    /// Keep the value of the key, which must exist; else exit 1 (raft mode)
    #[arg(long, conflicts_with_all = ["value", "ttl", "if_absent", "fence"])]
    pub(crate) keep_value: bool,
}

// The flag `--once`, which makes a write idempotent.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct IdempotencyFlag {
    /// An idempotency key: a repeat within 24 hours is not applied again (raft mode)
    #[arg(long, value_name = "ID", value_parser = once_id)]
    pub(crate) once: Option<OnceId>,
}

fn once_id(text: &str) -> Result<OnceId, String> {
    OnceId::new(text.into()).ok_or_else(|| "expected 1 to 256 bytes".to_owned())
}

// The flags that select a point in history, by revision or by time.
#[derive(Debug, Clone, Copy, Default, ClapArgs)]
pub(crate) struct AsOfFlags {
    /// As of this revision (raft mode)
    #[arg(long, value_name = "N", conflicts_with = "at")]
    pub(crate) rev: Option<u64>,
    /// As of this time: '10 min ago', '2026-01-31 12:00 local', 2026-01-31T12:00:00Z or @SECONDS
    /// (raft mode)
    #[arg(long, value_name = "WHEN", allow_hyphen_values = true, value_parser = unix_ms)]
    pub(crate) at: Option<u64>,
}

impl AsOfFlags {
    pub(crate) fn moment(self) -> Option<Moment> {
        self.rev.map(Moment::Revision).or(self.at.map(Moment::UnixMs))
    }
}

/// An operand that is either a revision or a time.
#[derive(Debug, Clone)]
pub(crate) struct RevisionOrTime {
    pub(crate) moment: Moment,
}

impl RevisionOrTime {
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        let clock = Clock::system();
        match text.trim().parse().ok().filter(|_| clock.bare_milliseconds(text).is_none()) {
            Some(revision) => Ok(Self { moment: Moment::Revision(revision) }),
            None => clock.read(text).map(|unix_ms| Self { moment: Moment::UnixMs(unix_ms) }),
        }
    }

    /// Returns the revision or time, after printing a hint if a revision looks like a Unix time.
    /// Few clusters have such a revision, so the hint usually explains the failure that follows.
    pub(crate) fn warned(&self, output: &CliOutputStreams) -> Moment {
        if let Moment::Revision(revision) = self.moment
            && let Some(hint) = Clock::system().revision_hint(revision)
        {
            output.note(&hint);
        }
        self.moment
    }
}

fn unix_ms(text: &str) -> Result<u64, String> {
    let is_revision = text.parse::<u64>().is_ok();
    let explain =
        |why| if is_revision { format!("{why}, or --rev {text} for a revision") } else { why };
    Clock::system().read(text).map_err(explain)
}

pub(crate) fn conditions(guard: &ConditionFlags) -> Conditions {
    let ConditionFlags { if_revision, fence, previous: _ } = *guard;
    Conditions { if_revision, fence, ..Conditions::default() }
}

/// Refuses `--acks all`, or a number above 1, for a write that goes through Raft
/// (`takes_consensus`). Such a write always waits for exactly a majority.
pub(crate) fn check_acks(takes_consensus: bool, acks: Acks) -> Result<(), CliError> {
    match acks {
        Acks::Nodes(1) | Acks::Majority => Ok(()),
        Acks::Nodes(_) | Acks::All if takes_consensus => Err(CliError::usage(
            "with a condition, --acks can only be majority: conditions need raft mode",
        )),
        Acks::Nodes(_) | Acks::All => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_three_forms() {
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
