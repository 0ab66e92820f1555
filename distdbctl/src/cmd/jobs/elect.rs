//! `elect`: takes part in an election, and runs a command while it leads.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use distdb_protocol::client::lock::{self, LockSpec};
use distdb_protocol::ops::locks::Sharing;
use distdb_protocol::ops::permission::Permission;

use crate::cmd::jobs::leader;
use crate::cmd::jobs::locking::flags::LockClaimFlags;
use crate::cmd::jobs::locking::hold;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::flags::arguments;
use crate::operands::value_of;
use crate::output::CliOutputStreams;
use crate::process::run::UserCommand;
use crate::process::signal_number::{SignalNumber, parse_stop_signal};
use crate::process::stopping::CommandKind;
use crate::process::{child, signals};

#[derive(Debug, ClapArgs)]
pub(crate) struct ElectArgs {
    /// The name of the election
    pub(crate) name: OsString,
    /// The value that others see while this command leads
    #[arg(required_unless_present = "observe", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Print the value of the current leader, and of each new one
    #[arg(long, conflicts_with_all = ["value", "nonblock", "wait", "ttl", "command"])]
    pub(crate) observe: bool,
    #[command(flatten)]
    pub(crate) claim: LockClaimFlags,
    /// Stop CMD with this signal, sent to CMD alone; default: TERM, also to a shell's children
    #[arg(long, value_name = "SIGNAL", requires = "command", value_parser = parse_stop_signal)]
    stop_signal: Option<SignalNumber>,
    /// The command to run; without one, the lock is held until a signal, or until stdin other than
    /// /dev/null ends
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl ElectArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let name = arguments::key(&self.name).ok()?;
        Some(if self.observe {
            vec![Permission::to_read(name.as_str())]
        } else {
            lock::needs(&name)
        })
    }
}

pub(crate) fn elect(
    globals: &GlobalFlags,
    elect: &ElectArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let name = arguments::key(&elect.name)?;
    let Some(value) = elect.value.as_ref().filter(|_| !elect.observe) else {
        return leader::observe(globals, &name, output);
    };
    let value = value_of(value)?;
    if !elect.command.is_empty() {
        child::warn_of_notify_socket(output);
        signals::become_standby();
    }
    let spec = LockSpec { name, sharing: Sharing::Exclusive, value, is_election: true };
    let kind = CommandKind::Leader;
    let command = UserCommand { words: &elect.command, kind, stop_signal: elect.stop_signal };
    hold(globals, spec, &elect.claim, command, output)
}
