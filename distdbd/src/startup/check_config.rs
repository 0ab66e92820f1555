//! `--check-config`: reports what would prevent a start, and changes nothing.
//!
//! The node may be running, so a directory or a port that is in use is not an error. Logs and
//! snapshots are not read.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use common::node::files::RECORD;

use crate::args::DaemonArgs;
use crate::control::socket::{self, SocketPermissions};
use crate::disk::integrity::twin_mark::{self, ADVICE, CAUSE};
use crate::disk::settings_record::SettingsRecord;
use crate::join::own_address;
use crate::join::seeds::JoinSeeds;
use crate::observe::trace_file::TraceFile;
use crate::peers::address;
use crate::process::DaemonError;
use crate::startup::{self, restore};
use crate::{directories, disk};

/// Runs the checks of `--check-config`. Every refusal is a [`DaemonError::Configuration`].
pub(crate) fn check(
    args: &DaemonArgs,
    data_dir: &Path,
    (socket_path, access): (&Path, &SocketPermissions),
    seeds: &JoinSeeds,
) -> Result<(), DaemonError> {
    disk::check(data_dir, &args.node, args.moved)?;
    if data_dir.join(RECORD).exists() {
        let settings = SettingsRecord::of(args, seeds.token.as_ref(), None);
        settings.check(data_dir).map_err(DaemonError::Configuration)?;
    }
    restore::check(args, data_dir)?;
    // An empty directory causes only a warning: settings are often checked before the data is
    // there, or on another machine.
    let is_empty = !data_dir.join(RECORD).exists() && args.restore.is_none();
    if is_empty && startup::check_way_in(args, seeds).is_err() {
        tracing::warn!(
            "{} has no data yet, so a start needs --bootstrap, --join or --restore",
            data_dir.display()
        );
    }
    if !args.moved && data_dir.join(RECORD).exists() && twin_mark::exists(data_dir) {
        tracing::warn!("{CAUSE}, so it would stay out of its cluster; {ADVICE}");
    }
    if args.restore_only {
        return Ok(());
    }
    let args = &match own_address::complete(args, &seeds.addresses, None) {
        Err(DaemonError::Unready(error)) => {
            tracing::warn!("{error:#}; until this is fixed, distdbd exits with code 71");
            DaemonArgs { listen: "127.0.0.1:0".to_owned(), ..args.clone() }
        }
        completed => completed?,
    };
    check_serving(args, data_dir, socket_path, access).map_err(DaemonError::Configuration)
}

fn check_serving(
    args: &DaemonArgs,
    data_dir: &Path,
    socket_path: &Path,
    access: &SocketPermissions,
) -> anyhow::Result<()> {
    directories::SocketDir::check(socket_path.parent().unwrap_or(socket_path))?;
    socket::check_vacant(socket_path)?;
    access.check()?;
    // Don't check the trace file if its directory is missing now, but will be created at startup.
    // The daemon creates the data directory, the socket's directory, and their parents.
    let is_created = |path: &&PathBuf| {
        let parent =
            path.parent().filter(|parent| !parent.as_os_str().is_empty() && !parent.exists());
        parent.is_some_and(|parent| data_dir.starts_with(parent) || socket_path.starts_with(parent))
    };
    if let Some(path) = args.trace.as_ref().filter(|path| !is_created(path)) {
        let checked = TraceFile::check(path);
        checked.with_context(|| format!("can't open the trace file {}", path.display()))?;
    }
    if let Some(address) = args.metrics {
        check_port(Ok(vec![address]), &format!("can't serve metrics on {address}"))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let addresses = runtime.block_on(address::look_up_own(&args.listen));
    runtime.shutdown_background();
    let mut own = addresses.iter().flatten().copied();
    let bound = own.find(|candidate| {
        address::check_bind(candidate)
            .err()
            .is_none_or(|error| error.kind() == ErrorKind::AddrInUse)
    });
    if let Some(warning) = address::warning(&args.listen, args.advertise.as_deref(), bound) {
        tracing::warn!("{warning}");
    }
    check_port(addresses, &format!("can't listen for peers on {}", args.listen))
}

/// Checks that one of `addresses` can be bound. A port that is in use counts as fine. A temporary
/// error is only logged, because the network may come up later.
fn check_port(addresses: io::Result<Vec<SocketAddr>>, failure: &str) -> anyhow::Result<()> {
    let bound = addresses
        .and_then(|all| all.iter().map(address::check_bind).reduce(Result::or).unwrap_or(Ok(())));
    let Some(error) = bound.err().filter(|error| error.kind() != ErrorKind::AddrInUse) else {
        return Ok(());
    };
    match DaemonError::at_start(anyhow!(error).context(failure.to_owned())) {
        DaemonError::Unready(error) => {
            tracing::warn!("{error:#}; until this is fixed, distdbd exits with code 71");
            Ok(())
        }
        DaemonError::Configuration(error)
        | DaemonError::Unwise(error)
        | DaemonError::Broken(error) => Err(error),
    }
}
