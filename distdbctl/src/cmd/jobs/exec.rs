//! `exec`: runs a command with keys as its environment.

mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cmd::jobs::exec::updates::ExecKeyUpdateReceiver;
use crate::formats::env_variables::EnvNamingFlags;
use crate::process::forward::ForwardedSignal;
use crate::process::helper::{ChildLaunchSpec, ChildSetup, descendants, not_run};
use crate::process::signals::UnixSignalReader;
use crate::process::{child, waiting};
use crate::term::arguments::{self, duration};
use crate::term::client::CliNodeClient;
use crate::term::error::CliError;
use crate::term::exit::CliExitCode;
use crate::term::flags::GlobalFlags;
use crate::term::output::CliOutputStreams;

#[derive(Debug, ClapArgs)]
pub(crate) struct ExecArgs {
    /// The key PREFIX + NAME sets the variable NAME
    prefix: OsString,
    #[command(flatten)]
    naming: EnvNamingFlags,
    /// Restart the command when its variables change
    #[arg(long)]
    pub(crate) restart: bool,
    /// With --restart: the time between SIGTERM and SIGKILL
    #[arg(long, value_name = "DURATION", default_value = "10s", requires = "restart", value_parser = duration)]
    kill_after: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(crate) fn exec(
    globals: &GlobalFlags,
    args: &ExecArgs,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let (prefix, program) = (arguments::prefix(&args.prefix)?, &args.command[0]);
    if args.restart {
        child::close_inherited();
    }
    let mut snapshot = updates::read(CliNodeClient::new(globals)?, &prefix)?;
    snapshot.note_omitted(output);
    let values = snapshot.into_values();
    let variables = args.naming.variables(&prefix, &values, output)?;
    if !args.restart {
        globals.logins.give_up();
        let error = Command::new(program).args(&args.command[1..]).envs(variables).exec();
        return Err(not_run(program, &error));
    }
    let signals = UnixSignalReader::catch()?;
    let updates = ExecKeyUpdateReceiver::follow(globals, prefix.clone(), values, output.style())?;
    let mut service = RestartingCommand { args, prefix, variables, updates, signals, output };
    loop {
        if let Some(exit) = service.run().map_err(|error| not_run(program, &error))? {
            return Ok(exit);
        }
    }
}

/// A command that is restarted.
struct RestartingCommand<'a> {
    args: &'a ExecArgs,
    prefix: String,
    variables: BTreeMap<String, OsString>,
    updates: ExecKeyUpdateReceiver,
    signals: &'static UnixSignalReader,
    output: &'a CliOutputStreams,
}

impl RestartingCommand<'_> {
    /// Runs it once. Returns `None` if it was stopped for a restart.
    fn run(&mut self) -> io::Result<Option<CliExitCode>> {
        let setup = ChildSetup::new(self.output.style());
        let mut launched =
            ChildLaunchSpec::spawn(setup, Signal::SIGTERM, &self.args.command, |command| {
                command.envs(&self.variables);
            })?;
        let (mut stop, mut is_ending) = (None::<ProcessTreeShutdown>, false);
        loop {
            let running = launched.gate.is_none().then_some(launched.pid);
            let status = launched.process.try_wait()?;
            while let Some(received) = self.signals.next() {
                // To a service, SIGHUP may mean to reload.
                is_ending |= received.is_ending
                    && (received.signal != Signal::SIGHUP || received.is_from_terminal);
                if let (Some(forward), None) = (ForwardedSignal::of(received, running), status) {
                    forward.send(launched.pid);
                }
            }
            launched.gate = None;
            let status = launched.process.try_wait()?;
            if self.has_changed() && stop.is_none() && status.is_none() && !is_ending {
                self.output.note("the variables have changed; restarting the command");
                stop = Some(ProcessTreeShutdown::begin(launched.pid, self.args.kill_after));
            }
            if let (true, Some(status)) =
                (stop.as_mut().is_none_or(ProcessTreeShutdown::is_complete), status)
            {
                if std::process::id() == 1 {
                    descendants::reap();
                }
                return Ok((stop.is_none() || is_ending).then(|| CliExitCode::of_child(status)));
            }
            let look_at = stop.as_ref().map(|_| Instant::now() + LOOK_PAUSE);
            waiting::until_readable_by([self.signals.as_fd(), self.updates.as_fd()], look_at);
        }
    }

    /// Takes the new variables, if they differ. A mistake in the keys does not stop the command.
    fn has_changed(&mut self) -> bool {
        let Some(values) = self.updates.take() else { return false };
        let why = match self.args.naming.variables(&self.prefix, &values, self.output) {
            Ok(new) if new.is_empty() => "no variables are left".to_owned(),
            Ok(new) => return std::mem::replace(&mut self.variables, new) != self.variables,
            Err(error) => error.message,
        };
        self.output.note(&format!("{why}; the command keeps its old variables"));
        false
    }
}

/// How often we look whether the processes have ended. Only our own child signals that.
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// Ends a command and its descendants, so that the next run finds its ports and files free.
struct ProcessTreeShutdown {
    left: BTreeSet<Pid>,
    kill_at: Instant,
}

impl ProcessTreeShutdown {
    fn begin(command: Pid, grace_period: Duration) -> Self {
        let left = descendants::of(command).into_iter().chain([command]).collect();
        ForwardedSignal::to_group(Signal::SIGTERM).send(command);
        Self { left, kill_at: Instant::now() + grace_period }
    }

    fn is_complete(&mut self) -> bool {
        // A zombie has no root directory.
        let is_gone = |pid: &Pid| {
            std::fs::read_link(format!("/proc/{pid}/root"))
                .is_err_and(|it| it.kind() == io::ErrorKind::NotFound)
        };
        self.left.retain(|pid| !is_gone(pid));
        if self.kill_at <= Instant::now() {
            self.left.extend(self.left.clone().into_iter().flat_map(descendants::of));
            self.left.retain(|pid| kill(*pid, Signal::SIGKILL).is_ok());
        }
        self.left.is_empty()
    }
}
