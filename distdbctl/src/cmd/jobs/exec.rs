//! `exec`: runs a command with keys as its environment.

mod command;
mod rollout;
mod updates;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_protocol::client::prefix::folder_of;
use distdb_protocol::ops::permission::Permission;
use nix::sys::signal::Signal;

use crate::cmd::jobs::exec::command::RestartableCommand;
use crate::cmd::jobs::exec::updates::ExecKeyUpdateReceiver;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::flags::arguments::{duration, duration_or_zero};
use crate::flags::job_flags::{FirstReadFlags, name, shell_line};
use crate::formats::env_variables::EnvNamingFlags;
use crate::operands::RequiredPrefix;
use crate::output::CliOutputStreams;
use crate::process::child;
use crate::process::helper::{self, not_run};
use crate::process::signal_number::{SignalNumber, parse_stop_signal};
use crate::process::signals::{self, UnixSignalReader};

#[derive(Debug, ClapArgs)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    prefix: RequiredPrefix,
    #[command(flatten)]
    naming: EnvNamingFlags,
    /// Restart the command when its variables change
    #[arg(long)]
    pub(crate) restart: bool,
    /// With --restart: stop CMD with this signal, sent to CMD alone; default: TERM, also to a shell's children
    #[arg(long, value_name = "SIGNAL", requires = "restart", value_parser = parse_stop_signal)]
    stop_signal: Option<SignalNumber>,
    /// With --restart: the time between the stop signal and SIGKILL in a restart
    #[arg(long, value_name = "DURATION", default_value = "90s", requires = "restart", value_parser = duration)]
    kill_after: Duration,
    /// With --restart: restart one at a time among all with this name, and stop at a failure
    #[arg(long, value_name = "NAME", requires = "restart", value_parser = name)]
    rollout: Option<String>,
    /// With --rollout: a shell command that succeeds while the service is healthy
    #[arg(long, value_name = "CMD", requires = "rollout", value_parser = shell_line)]
    check: Option<String>,
    /// The time after a start within which the check must pass
    #[arg(long, value_name = "DURATION", default_value = "15s", requires = "check", value_parser = duration)]
    check_timeout: Duration,
    /// With --rollout: how long the check must pass before the next process restarts
    #[arg(long, value_name = "DURATION", default_value = "3s", requires = "rollout", value_parser = duration_or_zero)]
    min_healthy: Duration,
    #[command(flatten)]
    first_read: FirstReadFlags,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl ExecArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let variables = Permission::to_read(folder_of(&self.prefix.read().ok()?));
        let of_rollout = self.rollout.iter().flat_map(|name| crate::rollout::needs(name));
        Some([variables].into_iter().chain(of_rollout).collect())
    }
}

/// If the user's command fails within this time after `exec --restart` gave it new environment
/// variables, `exec` warns that the change is the likely cause.
const EARLY_FAILURE_MAX: Duration = Duration::from_secs(15);

const BAD_CHANGE: &str = "warning: the command failed after its variables changed; undo the \
    change with distdbctl revert, and add --rollout NAME to stop a bad one at the first machine";

pub(crate) fn exec(
    globals: &GlobalFlags,
    args: &ExecArgs,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let prefix = folder_of(&args.prefix.read()?);
    if prefix.is_empty() {
        return Err(CliError::usage("an empty prefix would hand every key to the command")
            .with_hint("name a prefix, such as app/"));
    }
    let program = &args.command[0];
    inherited::keep_for_command();
    if args.restart {
        child::warn_of_notify_socket(output);
    }
    let connect = if args.rollout.is_some() { CliNodeClient::lasting } else { CliNodeClient::new };
    let needs = args.needs().unwrap_or_default();
    let mut snapshot = updates::read(connect(globals)?, &prefix, args.first_read, needs)?;
    snapshot.refuse_binary_variables(&prefix)?;
    if let Some(name) = &args.rollout {
        return rollout::run(globals, args, name, &prefix, snapshot, output);
    }
    let variables = args.naming.variables(&prefix, snapshot.values())?;
    if !args.restart {
        drop(snapshot);
        globals.logins.give_up();
        let error = helper::replacement(&args.command).envs(variables).exec();
        return Err(not_run(program, &error));
    }
    let signals = UnixSignalReader::catch()?;
    signals::catch_for_command();
    let updates = ExecKeyUpdateReceiver::follow(
        globals,
        prefix.clone(),
        snapshot,
        args.first_read,
        output.style(),
    )?;
    let mut command = RestartableCommand::start(args, variables, signals, output)?;
    // Returns the new environment variables if the keys have changed. If the command could not use
    // them, it prints a warning and returns `None`, so that the command keeps running.
    let take_update = |command: &RestartableCommand<'_>| {
        let new = args.naming.variables(&prefix, &updates.take()?);
        let new = command::usable(new).and_then(|new| command.check_start(&new).map(|()| new));
        new.inspect_err(|why| output.note(&format!("{why}; {}", command::KEPT))).ok()
    };
    let mut has_restarted = false;
    while command.is_running() {
        match take_update(&command).filter(|new| new != command.variables()) {
            Some(new) => {
                output.note(command::RESTARTING);
                command.stop();
                command.restart(take_update(&command).unwrap_or(new))?;
                has_restarted = true;
            }
            None => command.wait(Some(updates.as_fd()), None),
        }
    }
    let stops = [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM]
        .map(|signal| CliExitCode::of_signal(signal as i32));
    let is_failure = |exit| exit != CliExitCode::DONE && !stops.contains(&exit);
    let has_failed = !command.is_ending() && command.exit().is_some_and(is_failure);
    if has_restarted && has_failed && command.started_at().elapsed() < EARLY_FAILURE_MAX {
        output.note(BAD_CHANGE);
    }
    Ok(command.finish())
}
