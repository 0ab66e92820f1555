//! `--agent`: a daemon that offers the control socket, but stores no data. This module has both
//! ends of its link.
//!
//! In the agent, [`uplink`] keeps a link to one member, and [`clients`] hands each connection over
//! to it. The member serves them with the permissions of the agent's role ([`member_side`]). When
//! the link ends, so do the connections, and each client retries what is safe to retry.
//!
//! *Not done*: agents don't return to a member that has restarted, so the load may be uneven.

mod clients;
pub(crate) mod handshake;
mod link_state;
mod member_search;
pub(crate) mod member_side;
mod stream;
mod tunnel;
mod uplink;
#[cfg(test)]
mod wire_tests;

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use common::kv::agents::ABSENCE_MS_MAX;
use common::time::millis;
use distdb_process::probes;
use distdb_process::server::EndSignals;
use tokio::sync::watch;

use crate::agent::clients::Clients;
use crate::agent::handshake::{Applicant, Enrolled};
use crate::agent::link_state::State;
use crate::agent::uplink::Uplink;
use crate::args::{Args, switch};
use crate::control::metrics_port;
use crate::control::socket::{self, Access, Socket};
use crate::directories::{self, SocketDir};
use crate::disk::agent_dir::{self, AgentDir};
use crate::join::seeds::{self, Seeds};
use crate::process::descriptors::Descriptors;
use crate::process::{Failure, Supervisor, watchdog};

/// How often the socket's file is checked.
const CHORES_INTERVAL: Duration = Duration::from_secs(5);

/// Whether this process is to be an agent, before its flags are parsed.
pub(crate) fn is_asked_for() -> bool {
    env::args_os().any(|word| word == "--agent")
        || env::var("DISTDB_AGENT").is_ok_and(|text| switch(text.trim()) == Ok(true))
}

/// With huge pages, an idle agent's heap takes 8 MiB more. The allocator reads its settings before
/// `main`, so an agent executes itself again. If that fails, it only takes more memory.
pub(crate) fn avoid_huge_pages() {
    const SETTING: &str = "MIMALLOC_ALLOW_THP";
    let mut words = env::args_os();
    if is_asked_for()
        && env::var_os(SETTING).is_none()
        && let (Ok(program), Some(name)) = (env::current_exe(), words.next())
    {
        let _ = Command::new(program).arg0(name).args(words).env(SETTING, "0").exec();
    }
}

pub(crate) fn run(
    args: &Args,
    data_dir: &Path,
    (socket_dir, access): (&Path, Access),
    descriptors: Descriptors,
) -> Result<(), Failure> {
    let (seeds, enrolled) = read(args, data_dir).map_err(Failure::Configuration)?;
    if args.check_config {
        return check(data_dir, socket_dir, &access).map_err(Failure::Configuration);
    }
    let (directory, key) = AgentDir::open(data_dir).map_err(Failure::at_start)?;
    let (name, absence_ms) = (args.node.clone(), args.forget_after.map_or(ABSENCE_MS_MAX, millis));
    let applicant = Applicant { name, key, token: seeds.token, enrolled, absence_ms };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("can't start the runtime").map_err(Failure::Broken)?;
    let outcome = runtime.block_on(async {
        let signals = EndSignals::listen().context("can't handle signals");
        let mut signals = signals.map_err(Failure::Broken)?;
        let socket_dir = SocketDir::open(socket_dir.to_owned()).map_err(Failure::at_start)?;
        let port = metrics_port::listen(args.metrics).await.map_err(Failure::at_start)?;
        let (socket, listener) = Socket::bind(socket_dir, access).map_err(Failure::at_start)?;
        let (uplink, state) =
            Uplink::new(applicant, seeds.addresses, directory, args.election_timeout);
        tokio::spawn(Clients::new(args, descriptors.clients, state.clone()).accept(listener));
        if let Some(port) = port {
            let state = state.clone();
            let ask = move |probe| std::future::ready(state.borrow().answer_probe(probe));
            tokio::spawn(probes::serve(port, descriptors.scrapes, ask));
        }
        tokio::select! {
            failure = tokio::spawn(uplink.run()) => {
                Err(failure.unwrap_or_else(|error| Failure::Broken(anyhow!(error))))
            }
            () = supervise(socket, state, &mut signals) => Ok(()),
        }
    });
    // Do not wait for the look-up of a name.
    runtime.shutdown_background();
    outcome
}

/// An enrolled agent starts whatever `--join` says.
fn read(args: &Args, data_dir: &Path) -> anyhow::Result<(Seeds, Option<Enrolled>)> {
    ensure!(
        !args.bootstrap && args.restore.is_none(),
        "an agent stores no data, so --agent can't be combined with --bootstrap or --restore"
    );
    ensure!(
        args.secret_file.is_none(),
        "the cluster's secret admits members, so keep it off agents; replace --secret-file with \
         a token from distdbctl member invite --agent ROLE"
    );
    let Some(enrolled) = agent_dir::read::<Enrolled>(data_dir)? else {
        let seeds = seeds::read_seeds(args)?;
        ensure!(
            seeds.token.is_some(),
            "a new agent needs --join TOKEN; get one with distdbctl member invite --agent ROLE"
        );
        return Ok((seeds, None));
    };
    let (shown, name) = (data_dir.display(), &enrolled.name);
    ensure!(*name == args.node, "{shown} belongs to the agent {name}; use --node {name}");
    let seeds = seeds::read_seeds(args).inspect_err(|error| tracing::warn!("ignored: {error:#}"));
    Ok((seeds.unwrap_or_default(), Some(enrolled)))
}

fn check(data_dir: &Path, socket_dir: &Path, access: &Access) -> anyhow::Result<()> {
    directories::check_takeable(data_dir)?;
    SocketDir::check(socket_dir)?;
    socket::check_vacant(&socket_dir.join(socket::NAME))?;
    access.check()
}

/// Attends to systemd and the socket's file, until a signal arrives.
async fn supervise(
    mut socket: Socket,
    mut state: watch::Receiver<State>,
    signals: &mut EndSignals,
) {
    let mut supervisor = Supervisor::default();
    supervisor.ready();
    let interval = watchdog::start().map_or(CHORES_INTERVAL, |it| it.min(CHORES_INTERVAL));
    loop {
        tokio::select! {
            signal = signals.next() => {
                tracing::info!(signal, "shutting down");
                return supervisor.stopping();
            }
            Ok(()) = state.changed() => {}
            () = tokio::time::sleep(interval) => {}
        }
        watchdog::round();
        socket.restore_if_deleted();
        supervisor.status(state.borrow().summary());
    }
}
