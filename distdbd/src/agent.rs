//! `--agent`: a daemon that offers the control socket, but stores no data. This module implements
//! both ends of the link between an agent and a member.
//!
//! In the agent, [`uplink`] keeps a link to one member, and [`clients`] hands each client
//! connection over to that link. The member serves these clients with the permissions of the
//! agent's role ([`member_side`]). When the link ends, the client connections are closed, and each
//! client retries the requests that are safe to retry.
//!
//! *Not done*: agents don't return to a member that has restarted, so the load may be uneven.

mod clients;
pub(crate) mod handshake;
mod link_state;
mod member_search;
pub(crate) mod member_side;
mod tunnel;
mod turned_away;
mod uplink;
#[cfg(test)]
mod wire_tests;

use std::env;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use distdb_protocol::time::millis;
use distdb_service::probes;
use distdb_service::server::ShutdownSignals;
use distdb_store::kv::agents::ABSENCE_MS_MAX;
use tokio::sync::watch;

use crate::agent::clients::AgentClientListener;
use crate::agent::handshake::{AgentCredentials, NO_TOKEN, StoredAgentEnrolment};
use crate::agent::link_state::UplinkState;
use crate::agent::uplink::AgentUplink;
use crate::args::{DaemonArgs, switch};
use crate::control::metrics_port;
use crate::control::socket::{self, ControlSocket, SocketPermissions};
use crate::directories::{self, SocketDir};
use crate::disk::agent_dir::{self, AgentDir};
use crate::join::seeds::{self, JoinSeeds};
use crate::process::descriptors::DescriptorLimits;
use crate::process::{DaemonError, SystemdNotifier, watchdog};

/// How often the agent checks whether its control socket was deleted and must be recreated.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether `--agent` or `DISTDB_AGENT` is set. This works before the command line is parsed.
pub(crate) fn is_requested() -> bool {
    env::args_os().any(|word| word == "--agent")
        || env::var("DISTDB_AGENT").is_ok_and(|text| switch(text.trim()) == Ok(true))
}

pub(crate) fn run(
    args: &DaemonArgs,
    data_dir: &Path,
    (socket_dir, access): (&Path, SocketPermissions),
    descriptors: DescriptorLimits,
) -> Result<(), DaemonError> {
    let (seeds, enrolled) =
        read_seeds_and_enrolment(args, data_dir).map_err(DaemonError::Configuration)?;
    if args.check_config {
        return check_config(data_dir, socket_dir, &access).map_err(DaemonError::Configuration);
    }
    let (directory, key) = AgentDir::open(data_dir).map_err(DaemonError::at_start)?;
    let name = args.node.clone();
    let absence_ms = args.forget_after.map_or(ABSENCE_MS_MAX, millis);
    if absence_ms > ABSENCE_MS_MAX {
        tracing::warn!(
            "an agent is forgotten after 30 days of absence, whatever --forget-after says"
        );
    }
    let credentials =
        AgentCredentials { name, key, token: seeds.token, enrolled, absence_ms, clients: None };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("can't start the runtime").map_err(DaemonError::Broken)?;
    let outcome = runtime.block_on(async {
        let signals = ShutdownSignals::listen().context("can't handle signals");
        let mut signals = signals.map_err(DaemonError::Broken)?;
        let socket_dir = SocketDir::open(socket_dir.to_owned()).map_err(DaemonError::at_start)?;
        let port = metrics_port::listen(args.metrics).await.map_err(DaemonError::at_start)?;
        let (socket, listener) =
            ControlSocket::bind(socket_dir, access).map_err(DaemonError::at_start)?;
        let (uplink, state) =
            AgentUplink::new(credentials, seeds.addresses, directory, args.election_timeout);
        tokio::spawn(
            AgentClientListener::new(args, descriptors.clients, state.clone()).accept(listener),
        );
        if let Some(port) = port {
            let state = state.clone();
            let answer_scrape = move |probe| std::future::ready(state.borrow().answer_probe(probe));
            tokio::spawn(probes::serve(port, descriptors.scrapes, answer_scrape));
        }
        tokio::select! {
            failure = tokio::spawn(uplink.run()) => {
                Err(failure.unwrap_or_else(|error| DaemonError::Broken(anyhow!(error))))
            }
            () = supervise(socket, state, &mut signals) => Ok(()),
        }
    });
    // Do not wait for a DNS look-up that is still running.
    runtime.shutdown_background();
    outcome
}

/// Checks the agent's flags. Returns the `--join` addresses and token, and the agent's stored
/// enrolment in a cluster, if any. An enrolled agent doesn't need `--join`.
fn read_seeds_and_enrolment(
    args: &DaemonArgs,
    data_dir: &Path,
) -> anyhow::Result<(JoinSeeds, Option<StoredAgentEnrolment>)> {
    ensure!(
        !args.bootstrap && args.restore.is_none(),
        "an agent stores no data, so --agent can't be combined with --bootstrap or --restore"
    );
    ensure!(
        args.secret_file.is_none(),
        "the cluster's secret admits members, so keep it off agents; replace --secret-file with \
         a token from distdbctl member invite --agent ROLE"
    );
    let Some(enrolled) = agent_dir::read::<StoredAgentEnrolment>(data_dir)? else {
        let seeds = seeds::read_seeds(args)?;
        ensure!(
            seeds.token.is_some(),
            "a new agent needs --join TOKEN; get one with distdbctl member invite --agent ROLE"
        );
        seeds::check_private(args, &seeds)?;
        return Ok((seeds, None));
    };
    let shown = data_dir.display();
    let name = &enrolled.name;
    ensure!(*name == args.node, "{shown} belongs to the agent {name}; use --node {name}");
    let had_token = enrolled.accepted.is_some_and(|token| token != NO_TOKEN);
    let seeds = seeds::reread_seeds(args, had_token)?;
    seeds::check_private(args, &seeds).unwrap_or_else(|error| tracing::warn!("{error}"));
    Ok((seeds, Some(enrolled)))
}

fn check_config(
    data_dir: &Path,
    socket_dir: &Path,
    access: &SocketPermissions,
) -> anyhow::Result<()> {
    directories::check_takeable(data_dir)?;
    SocketDir::check(socket_dir)?;
    socket::check_vacant(&socket_dir.join(socket::NAME))?;
    access.check()
}

/// Keeps systemd's status and watchdog up to date, and recreates the control socket if it is
/// deleted. Returns when a shutdown signal arrives.
async fn supervise(
    mut socket: ControlSocket,
    mut state: watch::Receiver<UplinkState>,
    signals: &mut ShutdownSignals,
) {
    let mut supervisor = SystemdNotifier::default();
    supervisor.ready();
    let interval = watchdog::start().map_or(SOCKET_CHECK_INTERVAL, |watchdog_interval| {
        watchdog_interval.min(SOCKET_CHECK_INTERVAL)
    });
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
