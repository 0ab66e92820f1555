//! How the process interacts with its environment: exit codes, systemd and its resources.

pub(crate) mod descriptors;
pub(crate) mod memory;
pub(crate) mod system_facts;
pub(crate) mod watchdog;

use std::io::{self, ErrorKind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use common::storage::is_full;
use distdb_process::server::notify;
use sd_notify::NotifyState;

/// Why the daemon can't run. This determines its exit code.
#[derive(Debug)]
pub(crate) enum DaemonError {
    /// 78: a person must correct flags, environment or files.
    Configuration(anyhow::Error),
    /// 71: the system is not ready yet. Start the daemon again later.
    Unready(anyhow::Error),
    /// 7: `recover` would lose writes without need.
    Unwise(anyhow::Error),
    /// 70: a disk has failed or its data is damaged, or there is a bug in the daemon.
    Broken(anyhow::Error),
}

impl DaemonError {
    /// Classifies an error before the node's files were touched. Most errors of the system are
    /// temporary: a network comes up, a port becomes free, a name server answers.
    pub(crate) fn at_start(error: anyhow::Error) -> Self {
        let of_system = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
        match of_system {
            Some(cause) if !needs_a_person(cause.kind()) => Self::Unready(error),
            Some(_) | None => Self::Configuration(error),
        }
    }

    /// Classifies a write error of a running node. A later start may find free space on the disk,
    /// but a broken disk stays broken.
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

/// Whether a person must change a flag or a file before it can work.
fn needs_a_person(kind: ErrorKind) -> bool {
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

/// The shortest interval between two reports of the state, which changes with every log entry.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Reports to systemd, if it has started the daemon (`NOTIFY_SOCKET`). Errors are ignored.
#[derive(Debug, Default)]
pub(crate) struct SystemdNotifier {
    sent_status: String,
    sent_at: Option<Instant>,
}

impl SystemdNotifier {
    /// READY=1: the socket answers. There may be no quorum; STATUS= reports that.
    pub(crate) fn ready(&self) {
        notify(&[NotifyState::Ready]);
    }

    /// Reports the state in one line if it has changed. This is called again and again, so a report
    /// that comes too early is sent a little later.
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

    /// The last state of a node that was removed.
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

    /// In `sysexits.h` these are EX_OSERR and EX_CONFIG; the unit restarts only after the first.
    #[test]
    fn only_what_a_person_must_mend_is_called_a_wrong_configuration() {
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
