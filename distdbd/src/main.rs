//! The daemon of distdb: it connects the core in `common` to sockets, a clock, a disk and
//! signals.
//!
//! [`driver`] is the event loop around the core. The other modules send it inputs through bounded
//! channels, and carry out the core's effects.
//!
//! # The modules, from the top down
//!
//! Each module imports only from those below it. A test compares this table with the code.
//!
//! ```text
//! driver: the event loop around the core
//! connect, startup: accepts and dials other nodes; opens, restores or recovers a node's data
//! agent: both ends of an agent's link; an agent has no core, and relays its clients to a member
//! join: secrets, tokens, init, and the node's own address
//! control, peers: the Unix socket for clients, with their limits; the links between members
//! disk, observe: the data directory; logs, traces and the timing of requests
//! directories: finds and locks the directories of a node
//! args: the command line
//! fault, process, tls: failures for tests; exit codes, systemd and resources; encryption
//! ```
//!
//! # Threads
//!
//! The core and all request handling run on one thread, because a switch between threads would cost
//! as much as a request itself. Also, a panic in the core then ends the whole process rather than
//! leaving it half alive. Only work that may block runs on other threads, such as syncs, snapshots,
//! backups, the log and name look-ups.

mod agent;
mod args;
mod connect;
mod control;
mod directories;
mod disk;
mod driver;
mod fault;
mod join;
mod observe;
mod peers;
mod process;
mod startup;
mod tls;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use clap::CommandFactory;
use common::node::{Identity, Node};
use distdb_service::server::{self, ShutdownSignals};
use distdb_service::{huge_pages, logging};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::agent::member_side::MemberSideAgentServer;
use crate::args::{DaemonArgs, FsyncMode, ParsedCommandLine};
use crate::connect::accept;
use crate::connect::address_monitor::AddressMonitor;
use crate::connect::dial::PeerDialler;
use crate::connect::rebind::PeerPortRebinder;
use crate::control::agent_clients::AgentClientAcceptor;
use crate::control::clients::ConnectedClients;
use crate::control::limits::memory_budget::ClientMemoryBudget;
use crate::control::reactor::{SocketPoller, SocketReactor};
use crate::control::socket::{self, ControlListener, ControlSocket, SocketPermissions};
use crate::control::{ClientAcceptor, ClientInput, metrics_port};
use crate::directories::SocketDir;
use crate::disk::snapshot_writer::{SnapshotDir, SnapshotWriter};
use crate::disk::write_queue::BackgroundWriteDisk;
use crate::driver::Driver;
use crate::driver::housekeeping::HousekeepingSchedule;
use crate::driver::requests::backup::BackupStreams;
use crate::driver::requests::bug_report;
use crate::fault::FaultInjector;
use crate::join::seeds::{self, JoinSeeds};
use crate::join::{discovery, exposure, own_address, secret_file};
use crate::observe::event_sink::DiagnosticEventSink;
use crate::observe::request_metrics::RequestMetrics;
use crate::peers::formation::ClusterFormationState;
use crate::peers::{PeerLinkClusterView, PeerLinks, SharedPeerState, address};
use crate::process::descriptors::DescriptorLimits;
use crate::process::{DaemonError, SystemdNotifier};
use crate::startup::recover::RecoverArgs;
use crate::startup::{OpenedDataDir, check_config, restore};

/// The daemon's allocator. After clients have disconnected, mimalloc returns their memory to the
/// system. In a virtual machine, that can stall disk I/O. An operator can avoid the stall with
/// `MIMALLOC_PURGE_DELAY=-1`. That is not the default, because the daemon would then never return
/// any memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Turn off huge pages if this kernel's are so large that they waste memory. An agent always
    // turns them off, because even pages of 2 MiB add 8 MiB to its idle heap.
    if agent::is_requested() || huge_pages::are_oversized() {
        huge_pages::turn_off();
    }
    server::run(run_command)
}

fn run_command() -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    let has_step = words.iter().any(|word| word == "--plan" || word == "--apply");
    let at = words.windows(2).position(|pair| pair[0] != "--node" && pair[1] == "recover");
    if let Some(at) = at.filter(|at| *at == 0 || has_step) {
        words.remove(at + 1);
        let command = RecoverArgs::command().mut_arg("listen", make_optional_and_hidden);
        return run_and_report(
            args::read(command, &words),
            |recover: &RecoverArgs| &recover.args,
            RecoverArgs::run,
        );
    }
    let mut command = DaemonArgs::command();
    if words.iter().any(|word| word == "--restore-only") {
        // `--restore-only` opens no port, so `--listen` need not be a valid address.
        command = command.mut_arg("listen", |flag| flag.value_parser(clap::value_parser!(String)));
    }
    if agent::is_requested() {
        command = command.mut_arg("listen", make_optional_and_hidden);
    }
    run_and_report(args::read(command, &words), |args| args, run)
}

/// Makes a required flag optional, hides it from the help, and lets it accept any text.
fn make_optional_and_hidden(flag: clap::Arg) -> clap::Arg {
    flag.required(false).default_value("").value_parser(clap::value_parser!(String)).hide(true)
}

/// Starts logging and calls `run` with the parsed arguments. Prints any usage error or failure, and
/// returns the exit code.
fn run_and_report<A>(
    ParsedCommandLine { read, mut warnings, variables }: ParsedCommandLine<A>,
    args_of: fn(&A) -> &DaemonArgs,
    run: fn(&A) -> Result<(), DaemonError>,
) -> ExitCode {
    let parsed = match read {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() => {
            for warning in &warnings {
                logging::last_words(&format!("warning: {warning}\n"));
            }
            logging::last_words(&error.to_string());
            return ExitCode::from(78);
        }
        Err(error) => {
            // Printing `--help` fails if the reader has closed the pipe, which is not an error.
            let _ = error.print();
            return ExitCode::SUCCESS;
        }
    };
    let args = args_of(&parsed);
    if let Err(error) = exposure::hide_arguments() {
        warnings.push(format!("the token stays in the process list: {error}; use --join-file"));
    }
    // A flag that the user has typed wins, as always. The unit's flag is out of sight.
    let hidden =
        directories::overridden_data_dir(args).filter(|_| directories::is_as_in_unit(args));
    let ignored = variables.misspelled().or(hidden);
    warnings.extend(directories::overridden_data_dir(args));
    warnings.extend(directories::overridden_runtime_dir(args));
    if let Some(ignored) = ignored.filter(|_| startup::is_empty(args)) {
        let advice = "a new node does not start with a setting that has no effect";
        logging::last_words(&format!("distdbd: {ignored} ({advice})\n"));
        return ExitCode::from(78);
    }
    logging::start_with_copy(args.log, args.log_level, || bug_report::RecentLogLines);
    // Warnings about the command line must always be visible. If the log level hides warnings, log
    // them as errors.
    if tracing::enabled!(tracing::Level::WARN) {
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
    } else {
        for warning in &warnings {
            tracing::error!("warning: {warning}");
        }
    }
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| run(&parsed)));
    let failure = match outcome {
        Ok(Ok(())) => return ExitCode::SUCCESS,
        Ok(Err(failure)) => failure,
        Err(_) => DaemonError::Broken(anyhow!(
            "this is a bug in distdbd; please report it with the panic message above"
        )),
    };
    let mut message = format!("{:#}", failure.error());
    if let DaemonError::Configuration(_) | DaemonError::Unready(_) = failure
        && let Some(sources) = variables.sources(&message)
    {
        let gap = if message.contains('\n') { "\n  " } else { " " };
        message += &format!("{gap}({sources})");
    }
    logging::last_words(&format!("distdbd: {message}\n"));
    failure.exit_code()
}

fn run(args: &DaemonArgs) -> Result<(), DaemonError> {
    args.check().map_err(DaemonError::Configuration)?;
    let runtime_dir = directories::runtime_dir(args).map_err(DaemonError::Configuration)?;
    let socket_dir = runtime_dir.join(args.node.as_str());
    let data_dir = directories::data_dir(args).map_err(DaemonError::Configuration)?;
    let socket_path = socket_dir.join(socket::NAME);
    socket::check_path(&socket_path).map_err(DaemonError::Configuration)?;
    let access = SocketPermissions::new(args.socket_mode, args.socket_group.as_deref());
    let access = access.map_err(DaemonError::Configuration)?;
    let descriptors = DescriptorLimits::take().map_err(DaemonError::Configuration)?;
    startup::warn_of_nfs(&data_dir);
    if args.agent {
        return agent::run(args, &data_dir, (&socket_dir, access), descriptors);
    }
    let seeds = seeds::for_member(args, &data_dir).map_err(DaemonError::Configuration)?;
    startup::check_moved(args, &data_dir).map_err(DaemonError::Configuration)?;
    if args.check_config {
        return check_config::check(args, &data_dir, (&socket_path, &access), &seeds);
    }
    let start = restore::open(args, &data_dir, &seeds)?;
    if args.restore_only {
        return Ok(());
    }
    startup::log_limits(args, start.storage.disk().total_bytes());
    let monitor = AddressMonitor::new(own_address::detection(args), &seeds);
    let args = &own_address::complete(args, &seeds.addresses, start.found.identity.as_ref())?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("can't start the runtime")
        .map_err(DaemonError::Broken)?;
    let outcome = runtime.block_on(async {
        let socket_dir = SocketDir::open(socket_dir).map_err(DaemonError::at_start)?;
        let identity = start.found.identity.as_ref();
        let peer_port = PeerPort::open(args, identity, &socket_dir.path, monitor).await;
        let peer_port = peer_port.map_err(DaemonError::at_start)?;
        let scrapes = metrics_port::listen(args.metrics).await.map_err(DaemonError::at_start)?;
        // Bind the control socket last, so that a client that finds it also gets answers.
        let socket = ControlSocket::bind(socket_dir, access).map_err(DaemonError::at_start)?;
        serve(args, start, seeds, peer_port, scrapes, socket, descriptors).await
    });
    // Do not wait for a snapshot that is being written or sent.
    runtime.shutdown_background();
    outcome
}

/// The listener for peers, and the address that this node advertises to them.
struct PeerPort {
    listening: (TcpListener, Option<PeerPortRebinder>, AddressMonitor),
    address: String,
}

impl PeerPort {
    async fn open(
        args: &DaemonArgs,
        identity: Option<&Identity>,
        socket_dir: &Path,
        monitor: AddressMonitor,
    ) -> anyhow::Result<Self> {
        let listener = match bind_previous_port(args, identity).await {
            Some(listener) => Ok(listener),
            None => address::bind(&args.listen).await,
        };
        let listener =
            listener.with_context(|| format!("can't listen for peers on {}", args.listen))?;
        let bound = listener.local_addr().context("can't determine the listening address")?;
        let advertise = args.advertise.as_deref();
        if let Some(warning) = address::warning(&args.listen, advertise, Some(bound)) {
            tracing::warn!("{warning}");
        }
        let address = advertise.map(|given| match given.strip_suffix(":0") {
            Some(host) => format!("{host}:{}", bound.port()),
            None => given.to_owned(),
        });
        let address = address.unwrap_or_else(|| address::advertised(&args.listen, bound));
        let file = socket_dir.join(directories::PEER_ADDRESS);
        directories::publish(&file, &format!("{bound}\n"))
            .with_context(|| format!("can't write {}", file.display()))?;
        Ok(Self {
            listening: (listener, PeerPortRebinder::new(&args.listen, bound, file), monitor),
            address,
        })
    }
}

/// If `--listen` has port 0 (any port), tries to bind the port that the node had before its
/// restart. Its peers know only that port. If all nodes restarted at once on new ports, they could
/// not find each other.
async fn bind_previous_port(args: &DaemonArgs, identity: Option<&Identity>) -> Option<TcpListener> {
    let host = args.listen.strip_suffix(":0")?;
    let known = identity?.broadcast.members.named(&args.node)?;
    let (_, port) = known.address.rsplit_once(':')?;
    address::bind(&format!("{host}:{port}")).await.ok()
}

async fn serve(
    args: &DaemonArgs,
    OpenedDataDir { storage, found, keyring }: OpenedDataDir,
    seeds: JoinSeeds,
    peer_port: PeerPort,
    scrapes: Option<TcpListener>,
    (socket, listener): (ControlSocket, ControlListener),
    descriptors: DescriptorLimits,
) -> Result<(), DaemonError> {
    let signals = listen_for_signals()?;
    let disk_bytes = storage.disk().total_bytes();
    let ports = (peer_port.address, socket.audience());
    let replay = || startup::core(args, found, &storage, &keyring, disk_bytes, ports);
    let mut node = socket.marked_as_starting(replay)?;
    node.recall_limits(disk::member_limits::read(storage.disk().path()));
    let event_sink = open_event_sink(args, &mut node)?;
    let faults = FaultInjector::new(args.enable_faults);
    let (view, view_receiver) = watch::channel(PeerLinkClusterView::of(&node, &keyring.used));
    let files = snapshot_dir(args, storage.disk().path());
    let queued = storage.through(BackgroundWriteDisk::start).context("can't start the log writer");
    let (storage, synced) = queued.map_err(DaemonError::Broken)?;
    let (snapshot_writer, written) = SnapshotWriter::start(files.clone());
    let formation = ClusterFormationState::new(seeds.verifier(), args);
    let (shared, peer_inputs, dial_events) =
        SharedPeerState::new(view_receiver, faults.clone(), files, descriptors.probes, formation);
    let (denial, denials) = mpsc::channel(1);
    let discovery = discovery::start(&seeds, &shared, storage.disk().path(), denial);
    secret_file::follow(args.secret_file.clone(), &seeds, &shared);
    let (inputs, client_inputs) = mpsc::channel(control::INPUTS_MAX);
    tokio::spawn(metrics_port::serve(scrapes, inputs.downgrade(), descriptors.scrapes));
    let (clients, poller, relayed) = serve_clients(args, listener, &inputs, descriptors.clients)?;
    let (host, registry) = MemberSideAgentServer::new(relayed.clone(), shared.clone());
    tokio::spawn(accept::accept(peer_port.listening, host, descriptors));
    let driver = Driver {
        node,
        storage,
        synced,
        keyring,
        housekeeping: HousekeepingSchedule::new(Instant::now()),
        may_be_left_behind: false,
        full_since: None,
        fencing: Default::default(),
        snapshot_writer,
        written,
        origin: Instant::now(),
        clients,
        poller,
        spare_answers: Vec::new(),
        backups: BackupStreams::new(inputs.clone()),
        pending_explains: Default::default(),
        audit_log: Default::default(),
        login_throttle: Default::default(),
        answers: inputs,
        fed: 0,
        jobs: Default::default(),
        must_yield: false,
        client_inputs,
        held: Default::default(),
        drained: shared.drained.clone(),
        peers: PeerLinks::new(shared.clone()),
        peer_inputs,
        newcomers: VecDeque::new(),
        secrets: BTreeMap::new(),
        discovery,
        view,
        is_view_behind: false,
        faults,
        socket,
        registry,
        client_writers: relayed.writers,
        supervisor: SystemdNotifier::default(),
        event_sink,
        settings: bug_report::settings(args),
        shutdown: None,
    };
    drive(driver, PeerDialler::new(shared, seeds, dial_events), denials, signals).await
}

fn listen_for_signals() -> Result<ShutdownSignals, DaemonError> {
    ShutdownSignals::listen().context("can't handle signals").map_err(DaemonError::Broken)
}

fn snapshot_dir(args: &DaemonArgs, path: &Path) -> SnapshotDir {
    SnapshotDir { path: Arc::from(path), sync: args.fsync == FsyncMode::Always }
}

/// Opens the sink for logs and traces. Advances the node's logical clock past the last event in an
/// existing trace file.
fn open_event_sink(args: &DaemonArgs, node: &mut Node) -> Result<DiagnosticEventSink, DaemonError> {
    let event_sink =
        DiagnosticEventSink::new(args.node.clone(), node.hello().node, args.trace.as_deref())
            .context("can't open the trace file of --trace")
            .map_err(DaemonError::at_start)?;
    node.hear(event_sink.clock());
    Ok(event_sink)
}

/// Starts accepting clients on the control socket. Returns the driver's table of connected clients,
/// its poller of their sockets, and the acceptor for clients that connect through agents.
fn serve_clients(
    args: &DaemonArgs,
    listener: ControlListener,
    inputs: &mpsc::Sender<ClientInput>,
    clients_max: usize,
) -> Result<(ConnectedClients, SocketPoller, AgentClientAcceptor), DaemonError> {
    let reactor = SocketReactor::start().context("can't poll the clients' sockets");
    let reactor = reactor.map_err(DaemonError::Broken)?;
    let poller = SocketPoller::new(&reactor);
    let writers = TaskTracker::new();
    let budget = ClientMemoryBudget::of_daemon(clients_max, args);
    let budget = Arc::new(budget);
    let control = ClientAcceptor {
        listener,
        reactor,
        node: args.node.clone(),
        inputs: inputs.clone(),
        budget: Arc::clone(&budget),
        writers: writers.clone(),
    };
    tokio::spawn(control.accept());
    let clients =
        ConnectedClients::new(Arc::clone(&budget), RequestMetrics::new(args.slow_request));
    let node = args.node.clone();
    Ok((clients, poller, AgentClientAcceptor { node, inputs: inputs.clone(), budget, writers }))
}

/// Runs the driver and the dialler until the node stops, or its request to join is denied.
async fn drive(
    driver: Driver,
    dialler: PeerDialler,
    mut denials: mpsc::Receiver<String>,
    signals: ShutdownSignals,
) -> Result<(), DaemonError> {
    // Spawn the event loop (`driver`) instead of awaiting it here. Tokio runs a spawned task after
    // the connection tasks that have input, so the loop gets their requests as one batch, with one
    // disk write. The future in `block_on` is not scheduled in that order.
    let denied = |reason| Err(DaemonError::Configuration(anyhow!("can't join: {reason}")));
    let ended = tokio::select! {
        ended = tokio::spawn(driver.run(signals)) => ended,
        Ok(Some(reason)) = tokio::spawn(dialler.run()) => return denied(reason),
        Some(reason) = denials.recv() => return denied(reason),
    };
    let ended = ended.unwrap_or_else(|error| panic::resume_unwind(error.into_panic()));
    ended.map_err(DaemonError::of_write)
}
