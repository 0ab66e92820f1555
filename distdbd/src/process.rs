//! How the process interacts with its environment: exit codes, systemd and its resources.

pub(crate) mod descriptors;
pub(crate) mod memory;
pub(crate) mod system_facts;
pub(crate) mod watchdog;

use std::io::{self, ErrorKind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use common::storage::is_full;
use distdb_service::server::notify;
use sd_notify::NotifyState;

/// The reason why the daemon can't start or continue. Each variant has its own exit code.
#[derive(Debug)]
pub(crate) enum DaemonError {
    /// Exit code 78: an operator must correct the flags, the environment or a file.
    Configuration(anyhow::Error),
    /// Exit code 71: the system is not ready yet, so a later start may succeed.
    Unready(anyhow::Error),
    /// Exit code 7: `recover` refuses to proceed, because it could lose writes unnecessarily.
    Unwise(anyhow::Error),
    /// Exit code 70: a disk has failed, its data is damaged, or the daemon has a bug.
    Broken(anyhow::Error),
}

impl DaemonError {
    /// Classifies an error during startup, before the node's files were changed. Most I/O errors
    /// count as temporary, because the network may come up, a port may become free, or a name
    /// server may answer. All other errors count as configuration errors.
    pub(crate) fn at_start(error: anyhow::Error) -> Self {
        let of_system = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
        match of_system {
            Some(cause) if !needs_operator(cause.kind()) => Self::Unready(error),
            Some(_) | None => Self::Configuration(error),
        }
    }

    /// Classifies a failed disk write. A full disk counts as temporary, because a later start may
    /// find free space. Any other error counts as a broken disk.
    pub(crate) fn of_write(error: io::Error) -> Self {
        let failure = if is_full(&error) { Self::Unready } else { Self::Broken };
        failure(
            anyhow::Error::new(error).context("a disk write failed; stopping to protect the data"),
        )
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Configuration(_) => ExitCode::from(78),
            Self::Unready(_) => ExitCode::from(71),
            Self::Unwise(_) => ExitCode::from(7),
            Self::Broken(_) => ExitCode::from(70),
        }
    }

    pub(crate) fn error(&self) -> &anyhow::Error {
        match self {
            Self::Configuration(error)
            | Self::Unready(error)
            | Self::Unwise(error)
            | Self::Broken(error) => error,
        }
    }
}

/// Whether an I/O error of this kind persists until an operator changes a flag or a file.
fn needs_operator(kind: ErrorKind) -> bool {
    [
        ErrorKind::InvalidData,
        ErrorKind::InvalidInput,
        ErrorKind::InvalidFilename,
        ErrorKind::PermissionDenied,
        ErrorKind::AlreadyExists,
        ErrorKind::NotADirectory,
        ErrorKind::IsADirectory,
        ErrorKind::ReadOnlyFilesystem,
    ]
    .contains(&kind)
}

/// The minimum time between two status updates to systemd. The status text changes with every log
/// entry, so updates must be rate-limited.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Sends state notifications to systemd if `NOTIFY_SOCKET` is set. Errors are ignored.
#[derive(Debug, Default)]
pub(crate) struct SystemdNotifier {
    sent_status: String,
    sent_at: Option<Instant>,
}

impl SystemdNotifier {
    /// Sends `READY=1`, which means that the control socket answers. The node may still lack a
    /// quorum; `STATUS=` reports that.
    pub(crate) fn ready(&self) {
        notify(&[NotifyState::Ready]);
    }

    /// Sends `summary` as `STATUS=` if it has changed, at most once per [`STATUS_INTERVAL`]. Call
    /// this regularly: an update that comes too early is dropped, and a later call makes up for it.
    pub(crate) fn status(&mut self, summary: String) {
        if self.sent_at.is_some_and(|at| at.elapsed() < STATUS_INTERVAL) {
            return;
        }
        if self.sent_status != summary {
            notify(&[NotifyState::Status(&summary)]);
            self.sent_status = summary;
            self.sent_at = Some(Instant::now());
        }
    }

    /// Sends the final status of a node that was removed from its cluster.
    pub(crate) fn removed(&self) {
        notify(&[NotifyState::Status("removed from the cluster")]);
    }

    pub(crate) fn stopping(&self) {
        notify(&[NotifyState::Stopping]);
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    /// In `sysexits.h`, 71 is EX_OSERR and 78 is EX_CONFIG. The unit restarts after 71, but not 78.
    #[test]
    fn only_what_an_operator_must_fix_is_a_configuration_error() {
        let code = |kind: ErrorKind| {
            let error = anyhow!(io::Error::from(kind)).context("listen for peers");
            DaemonError::at_start(error).exit_code()
        };
        for kind in [ErrorKind::AddrInUse, ErrorKind::AddrNotAvailable, ErrorKind::StorageFull] {
            assert_eq!(code(kind), ExitCode::from(71), "{kind}");
        }
        // The error of a failed `getaddrinfo`.
        let unknown = DaemonError::at_start(io::Error::other("failed to lookup address").into());
        assert_eq!(unknown.exit_code(), ExitCode::from(71));
        for kind in [ErrorKind::PermissionDenied, ErrorKind::InvalidInput] {
            assert_eq!(code(kind), ExitCode::from(78), "{kind}");
        }
        assert_eq!(DaemonError::at_start(anyhow!("in use")).exit_code(), ExitCode::from(78));
    }
}
