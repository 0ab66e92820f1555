//! `register`: runs a service, and keeps its entry, a key below `services/`, while it is healthy.
//!
//! The service does not depend on its entry: it keeps running while distdb is down. So there are
//! four threads, and none waits for another: one supervises the service, one maintains the
//! [`entry`], one watches its key, and one runs the [`health_check`]. Only [`draining`] waits for
//! the entry, and only for a limited time.

mod draining;
mod entry;
mod health_check;

use std::ffi::OsString;
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use clap::Args as ClapArgs;
use distdb_protocol::client::Patience;
use distdb_protocol::client::leased_key::{self, service_key};
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use nix::errno::Errno;

use crate::cmd::jobs::register::draining::ServiceDrain;
use crate::cmd::jobs::register::entry::{ServiceEntry, ServiceEvent};
use crate::cmd::jobs::register::health_check::ServiceHealthCheck;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::inherited;
use crate::flags::GlobalFlags;
use crate::flags::arguments::{duration, duration_or_zero, ttl};
use crate::flags::job_flags::{name, shell_line};
use crate::operands;
use crate::output::CliOutputStreams;
use crate::process::child;
use crate::process::guarded::GuardedCommand;
use crate::process::helper::ChildSetup;
use crate::process::run::UserCommand;
use crate::process::signal_number::{SignalNumber, parse_stop_signal};
use crate::process::signals::{self, UnixSignalReader};
use crate::process::stopping::{CommandKind, KillDeadlines};

#[derive(Debug, ClapArgs)]
pub(crate) struct RegisterArgs {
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
    /// The time limit for a check
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration, requires = "check")]
    pub(crate) check_timeout: Duration,
    /// Remove the entry only after this many failed checks in a row
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..), requires = "check")]
    pub(crate) failures: u32,
    /// On TERM, the time between removing the entry and stopping CMD
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration_or_zero)]
    pub(crate) drain: Duration,
    /// Stop CMD with this signal, sent to CMD alone; default: TERM, also to a shell's children
    #[arg(long, value_name = "SIGNAL", value_parser = parse_stop_signal)]
    stop_signal: Option<SignalNumber>,
    /// The last part of the key; default: the node's name
    #[arg(long, value_name = "NAME", value_parser = name)]
    pub(crate) instance: Option<String>,
    /// Start CMD even without a daemon, and register later; the default of --instance is then
    /// --node, or the host name
    #[arg(long)]
    pub(crate) start_anyway: bool,
    /// Delete the entry after this time if contact is lost
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// The command of the service
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

impl RegisterArgs {
    /// Returns the permissions of an instance on any machine.
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        let instance = self.instance.as_deref().unwrap_or("any");
        Some(leased_key::needs(&service_key(&self.name, instance).ok()?))
    }
}

/// With `--start-anyway`, how long to wait for the daemon before starting the service without it.
const HELLO_MAX: Duration = Duration::from_secs(1);

pub(crate) fn register(
    globals: &GlobalFlags,
    args: &RegisterArgs,
    output: &CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    inherited::keep_for_command();
    child::warn_of_notify_socket(output);
    child::check(&args.command[0])?;
    let value = operands::checked_value(args.value.as_encoded_bytes().to_vec())?;
    let mut client = CliNodeClient::lasting(globals)?;
    let (instance, hello) = identify(&mut client, args)?;
    let key = service_key(&args.name, &instance)?;
    let watch_client = CliNodeClient::lasting(&GlobalFlags { quiet: true, ..globals.clone() })?;
    let signals = UnixSignalReader::catch()?;
    signals::catch_for_command();
    let is_healthy = args.check.is_none();
    let style = output.style();
    let pipe = || io::pipe().map_err(|_| CliError::broken(Errno::last(), "a pipe"));
    let (has_left, leaving) = pipe()?;
    let (stop_checks, checking) = pipe()?;
    let cluster = hello.as_ref().and_then(|hello| hello.cluster);
    let mut entry = ServiceEntry::new(client, cluster, key.clone(), value, args.ttl);
    if hello.is_some() {
        entry.begin(is_healthy)?;
    }
    let kind = CommandKind::Registered;
    let command = UserCommand { words: &args.command, kind, stop_signal: args.stop_signal };
    let setup = ChildSetup::new(style);
    let mut service = GuardedCommand::start(command, KillDeadlines::never(), setup, |guard| {
        guard.env("DISTDB_KEY", key.to_string());
    });
    inherited::close_kept();
    let (sender, events) = mpsc::channel();
    let draining = ServiceDrain::new(sender.clone(), has_left, entry.request_timeout(), args.drain);
    entry::watch(watch_client, key.clone(), sender.clone());
    let keeper = thread::spawn(move || {
        entry.follow(is_healthy, &events, leaving, &CliOutputStreams::with_style(style));
    });
    let checker = args.check.clone().map(|line| {
        let pause = args.check_every;
        let timeout = args.check_timeout;
        let failures = args.failures;
        let check = ServiceHealthCheck { line, pause, timeout, failures, style };
        let sender = sender.clone();
        thread::spawn(move || check.repeat(&sender, stop_checks.as_fd()))
    });
    if let Ok(service) = &mut service {
        draining.supervise(service, signals, output);
    }
    // Unregister the service as soon as its command has ended, even if its descendants still run.
    let _ = sender.send(ServiceEvent::Ended);
    drop(checking);
    let end = service.and_then(|mut service| service.wait_for_end(signals));
    for thread in checker.into_iter().chain([keeper]) {
        thread.join().expect("the threads don't panic");
    }
    end
}

/// Returns the instance name, which is the last part of the key, and the daemon's `hello` reply.
/// The reply is `None` if the service starts without a daemon.
fn identify(
    client: &mut CliNodeClient,
    args: &RegisterArgs,
) -> Result<(String, Option<Hello>), CliError> {
    let nodes = client.globals.node.clone();
    let first = nodes.iter().find(|node| !node.is_empty());
    if !args.start_anyway {
        let hello: Hello = client.call(&Request::Hello)?;
        // The instance name defaults to the name of the node that answered. But with several
        // `--node` flags, that may be a fallback node on another machine, so use the first flag
        // instead.
        let named = args.instance.as_ref().or(first.filter(|_| nodes.len() > 1));
        return Ok((named.cloned().unwrap_or_else(|| hello.node.to_string()), Some(hello)));
    }
    let deadline = Deadline::after(HELLO_MAX.min(client.timeout()));
    let connected = client.connect(Awaits::Nobody, deadline).map(drop);
    let hello = match connected.and_then(|()| client.call_until(&Request::Hello, deadline)) {
        Ok(reply) => reply.result,
        Err(error) if client.may_pass(&error, Patience::Lasting) => None,
        Err(error) => return Err(error),
    };
    // With `--start-anyway`, the default instance name must not depend on whether the daemon
    // answered. So use `--node` or the host name, never the name in the daemon's reply.
    let host = || nix::unistd::gethostname().unwrap_or_default().display().to_string();
    Ok((args.instance.as_ref().or(first).cloned().unwrap_or_else(host), hello))
}
