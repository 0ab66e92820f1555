//! `lock`: holds a lock while a command runs, or for as long as a given lease lasts.

mod on_lease;
mod withdrawable_claim;

use std::ffi::{OsStr, OsString};

use clap::Args as ClapArgs;
use distdb_protocol::client::lock::{self, LockSpec};
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::ops::permission::Permission;

use crate::cmd::jobs::locking::flags::LockClaimFlags;
use crate::cmd::jobs::locking::{hold, host_and_pid, refuse_dashes_without_command};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::operands::value_of;
use crate::output::CliOutputStreams;
use crate::process::run::UserCommand;

#[derive(Debug, ClapArgs)]
pub(crate) struct LockArgs {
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
    /// Take it on this lease, print the token and exit; it is held until the lease ends
    #[arg(long, value_name = "ID", conflicts_with_all = ["ttl", "line", "command"])]
    pub(crate) lease: Option<LeaseId>,
    /// No effect: CMD never inherits the lock
    #[arg(long = "close")]
    _close: bool,
    #[command(flatten)]
    pub(crate) claim: LockClaimFlags,
    /// The command to run; without one, the lock is held until a signal, or until stdin other than
    /// /dev/null ends
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl LockArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        Some(lock::needs(&arguments::key(&self.name).ok()?))
    }

    /// Whether the user gave neither a command nor a `--lease` to hold the lock for, so that `lock`
    /// would keep the lock until stdin ends.
    fn has_no_holder(&self) -> bool {
        self.command.is_empty() && self.line.is_none() && self.lease.is_none()
    }

    /// Whether the user typed `lock list`, probably to list the locks. Without this check, the
    /// command would acquire a lock named `list`.
    fn asks_for_list(&self) -> bool {
        self.has_no_holder() && ["list", "ls"].iter().any(|name| self.name == *name)
    }
}

pub(crate) fn lock(
    globals: &GlobalFlags,
    lock: &LockArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    if lock.asks_for_list() {
        return Err(CliError::usage(
            "locks can't be listed; distdbctl leader NAME shows who holds one",
        )
        .with_hint("to take a lock with that name, give a command: lock list -- CMD"));
    }
    let sharing = match lock.slots {
        Some(slots) => Sharing::Slots(slots),
        None if lock.shared => Sharing::Shared,
        None => Sharing::Exclusive,
    };
    let value = match &lock.value {
        Some(value) => value_of(value)?,
        None => host_and_pid(),
    };
    let spec = LockSpec { name: arguments::key(&lock.name)?, sharing, value, is_election: false };
    if let Some(lease) = lock.lease {
        refuse_dashes_without_command()?;
        return on_lease::acquire(globals, &spec, &lock.claim, lease, output);
    }
    let command = lock.line.as_deref().map_or_else(|| lock.command.clone(), in_users_shell);
    hold(globals, spec, &lock.claim, UserCommand::job(&command), output)
}

/// Returns the command that runs `line` in the user's shell, as flock(1) does for `-c`.
fn in_users_shell(line: &OsStr) -> Vec<OsString> {
    let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
    vec![shell.unwrap_or_else(|| "/bin/sh".into()), "-c".into(), line.to_owned()]
}
