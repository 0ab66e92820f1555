//! `distdb-dns`: an authoritative DNS server for the keys of `distdbctl register`.
//!
//! ```text
//!  distdbd ──▶ catalog_watch ──▶ catalog ◀── zone ◀── answer ◀── transport ◀── resolvers
//! ```
//!
//! A query is answered from memory, and never reaches the daemon.

mod address;
mod answer;
mod args;
mod catalog;
mod catalog_watch;
mod datagram;
mod route;
mod server;
mod transport;
mod zone;

use std::future::ready;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use distdb_input::address::UnresolvedHost;
use distdb_input::flags;
use distdb_service::server::{ShutdownSignals, notify};
use distdb_service::{logging, probes};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::args::DnsArgs;
use crate::server::DnsServer;

/// The exit code for a temporary failure, as in `distdbd`. systemd then restarts the server.
const UNREADY: u8 = 71;
/// The exit code for wrong settings, as in `distdbd`. systemd does not restart the server.
const MISCONFIGURED: u8 = 78;

/// The maximum number of connections to the metrics port.
const SCRAPES_MAX: usize = 8;

fn main() -> ExitCode {
    distdb_service::server::run(start)
}

fn start() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    let (args, warnings, variables) = flags::read::<DnsArgs>(&words, |args, matches| {
        args.socket.take_if(|_| flags::is_socket_overridden(matches));
    });
    for warning in &warnings {
        logging::last_words(&format!("warning: {warning}\n"));
    }
    let args = match args {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            logging::last_words(&error.to_string());
            return if UnresolvedHost::has_caused(&error) { UNREADY } else { MISCONFIGURED }.into();
        }
        Err(help) => help.exit(),
    };
    logging::start(args.log, args.log_level);
    let Err(error) = run(&args) else { return ExitCode::SUCCESS };
    let message = format!("{error:#}");
    let sources =
        variables.sources(&message).map(|sources| format!(" ({sources})")).unwrap_or_default();
    logging::last_words(&format!("distdb-dns: {message}{sources}\n"));
    // If no network interface has the listen address yet, one may get it later. So exit with the
    // code for a temporary failure, after which systemd restarts the server.
    let is_early = |cause: &io::Error| cause.kind() == io::ErrorKind::AddrNotAvailable;
    if error.downcast_ref().is_some_and(is_early) { UNREADY } else { MISCONFIGURED }.into()
}

fn run(args: &DnsArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(serve(args));
    // Don't wait for the blocking tasks: they never end, and have nothing to save.
    runtime.shutdown_background();
    outcome
}

async fn serve(args: &DnsArgs) -> anyhow::Result<()> {
    let mut signals = ShutdownSignals::listen().context("can't handle signals")?;
    let config = args.config()?;
    let server = Arc::new(DnsServer::new(args.domain.clone(), args.ttl, args.max_records));
    let mut tasks = JoinSet::new();
    if let Some(address) = args.metrics {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("can't serve metrics on {address}"))?;
        tracing::info!(metrics = %listener.local_addr()?, "serving metrics");
        let server = Arc::clone(&server);
        tasks.spawn(probes::serve(listener, SCRAPES_MAX, move |probe| ready(server.probe(probe))));
    }
    for address in &args.listen {
        let has = |ip: IpAddr| {
            address.port() != 0 && args.listen.contains(&SocketAddr::new(ip, address.port()))
        };
        let has_all_ipv4 = has(Ipv4Addr::UNSPECIFIED.into());
        let has_all_ipv6 = has(Ipv6Addr::UNSPECIFIED.into());
        let is_covered = if address.ip().to_canonical().is_ipv4() {
            has_all_ipv4 || has_all_ipv6 && transport::is_dual_stack_by_default()
        } else {
            has_all_ipv6
        };
        if is_covered && !address.ip().is_unspecified() {
            continue;
        }
        let is_ipv6_only = address.ip().is_unspecified() && has_all_ipv4;
        let bound = transport::listen(*address, is_ipv6_only, &server, &mut tasks);
        let bound = bound.with_context(|| format!("can't listen on {address}"))?;
        tracing::info!(listen = %bound, "serving DNS");
        if !bound.ip().to_canonical().is_loopback() {
            tracing::warn!("anyone who can reach {bound} can look up the addresses of services");
        }
    }
    tasks.spawn_blocking(move || catalog_watch::run(&config, &server));
    notify(&[NotifyState::Ready]);
    tokio::select! {
        signal = signals.next() => tracing::info!(signal, "stopping"),
        // These tasks run for ever, so one that ends has panicked. Abort the process: otherwise it
        // might keep answering queries from a service list that is no longer updated.
        _ = tasks.join_next() => std::process::abort(),
    }
    notify(&[NotifyState::Stopping]);
    Ok(())
}
