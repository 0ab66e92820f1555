//! The table of exit codes, and the mapping from errors to them.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use distdb_protocol::ops::failure::{Applied, ErrorCode};

/// The exit code of `distdbctl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CliExitCode(u8);

/// Defines a constant for each exit code, and the table from which the manual's list is generated.
macro_rules! exits {
    ($($name:ident = $code:literal, $meaning:literal;)*) => {
        impl CliExitCode {
            $(#[doc = $meaning] pub(crate) const $name: Self = Self($code);)*
        }

        #[cfg(test)]
        const TABLE: &[(u8, &str)] = &[$(($code, $meaning)),*];
    };
}

exits! {
    DONE = 0, "success";
    NO = 1, "negative result: no such key, or nothing deleted";
    USAGE = 2, "invalid command line";
    CONDITION_FAILED = 3, "the condition was false";
    BUSY = 4, "busy: another client holds the lock";
    CONFLICT = 5, "conflict: the key has concurrent values";
    LEASE_LOST = 6, "the lock or lease was lost while held";
    FOUND_SOMETHING = 7, "a check failed: degraded, not ready, or a guarantee violated";
    COMPACTED = 10, "compacted: that revision is no longer kept";
    BAD_DATA = 65, "invalid or oversized data";
    NO_INPUT = 66, "input missing or unreadable";
    NO_DAEMON = 68, "no daemon; not applied";
    UNAVAILABLE = 69, "unavailable; not applied";
    BROKEN = 70, "internal error or corruption";
    NO_OUTPUT = 73, "output cannot be written";
    OUTCOME_UNKNOWN = 74, "outcome unknown: it may have been applied; check before retrying";
    TRY_LATER = 75, "overloaded or over quota; not applied, try later";
    PROTOCOL = 76, "version mismatch: unsupported request or unreadable response";
    NOT_PERMITTED = 77, "permission denied";
    CONFIGURATION = 78, "invalid configuration";
    TIMED_OUT = 124, "timed out";
    CANNOT_RUN = 126, "the command cannot be run";
    COMMAND_NOT_FOUND = 127, "the command was not found";
    INTERRUPTED = 130, "interrupted";
}

impl CliExitCode {
    /// Returns the exit code for an error that a node reports.
    ///
    /// The exit codes 69 ("unavailable") and 75 ("try later") promise that a write was not applied.
    /// If it may have been applied, the code is 74 ("outcome unknown") instead.
    pub(crate) fn of(code: ErrorCode, applied: Option<Applied>) -> Self {
        let may_be_applied = match applied {
            None | Some(Applied::No) => false,
            Some(Applied::Yes | Applied::Unknown) => true,
        };
        match Self::row(code) {
            Self::UNAVAILABLE | Self::TRY_LATER if may_be_applied => Self::OUTCOME_UNKNOWN,
            row => row,
        }
    }

    fn row(code: ErrorCode) -> Self {
        match code {
            ErrorCode::NotFound => Self::NO,
            ErrorCode::ConditionFailed => Self::CONDITION_FAILED,
            ErrorCode::Busy => Self::BUSY,
            ErrorCode::Conflict => Self::CONFLICT,
            ErrorCode::LeaseLost => Self::LEASE_LOST,
            ErrorCode::Compacted => Self::COMPACTED,
            ErrorCode::BadRequest
            | ErrorCode::TooLarge
            | ErrorCode::ModeMismatch
            | ErrorCode::Future => Self::BAD_DATA,
            ErrorCode::NoLeader
            | ErrorCode::NoQuorum
            | ErrorCode::NotReady
            | ErrorCode::Removed
            | ErrorCode::Behind
            | ErrorCode::ShuttingDown
            | ErrorCode::Timeout => Self::UNAVAILABLE,
            ErrorCode::LeaderLost => Self::OUTCOME_UNKNOWN,
            ErrorCode::Internal | ErrorCode::Corrupt => Self::BROKEN,
            ErrorCode::Overloaded | ErrorCode::Quota | ErrorCode::SlowConsumer => Self::TRY_LATER,
            ErrorCode::UnknownOp | ErrorCode::Version => Self::PROTOCOL,
            ErrorCode::Denied => Self::NOT_PERMITTED,
        }
    }

    /// Returns the code that a shell reports for a process killed by `signal`.
    pub(crate) fn of_signal(signal: i32) -> Self {
        Self::of_code(Some(128 + signal))
    }

    /// Converts the exit code of another process. A missing or invalid one becomes
    /// [`Self::BROKEN`].
    pub(crate) fn of_code(code: Option<i32>) -> Self {
        Self(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(Self::BROKEN.0))
    }

    pub(crate) fn code(self) -> u8 {
        self.0
    }

    /// Converts a child's status as `env(1)` does: its exit code, or 128 plus the signal that
    /// killed it.
    pub(crate) fn of_child(status: ExitStatus) -> Self {
        Self::of_code(status.code().or(status.signal().map(|signal| 128 + signal)))
    }
}

impl From<CliExitCode> for ExitCode {
    fn from(exit: CliExitCode) -> Self {
        Self::from(exit.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The set of error codes is closed, so this lists each with the exit code promised for it.
    #[test]
    fn each_error_code_has_the_exit_code_it_was_promised() {
        let no = Some(Applied::No);
        for (spelling, exit) in [
            ("not_found", 1),
            ("condition_failed", 3),
            ("busy", 4),
            ("conflict", 5),
            ("lease_lost", 6),
            ("compacted", 10),
            ("bad_request", 65),
            ("too_large", 65),
            ("mode_mismatch", 65),
            ("no_leader", 69),
            ("no_quorum", 69),
            ("not_ready", 69),
            ("removed", 69),
            ("behind", 69),
            ("shutting_down", 69),
            ("leader_lost", 74),
            ("timeout", 69),
            ("internal", 70),
            ("corrupt", 70),
            ("overloaded", 75),
            ("quota", 75),
            ("slow_consumer", 75),
            ("unknown_op", 76),
            ("version", 76),
            ("denied", 77),
        ] {
            let code: ErrorCode = serde_json::from_str(&format!("\"{spelling}\"")).expect(spelling);
            assert_eq!(CliExitCode::of(code, no), CliExitCode(exit), "{spelling}");
            assert_eq!(CliExitCode::of(code, None), CliExitCode(exit), "{spelling}");
        }
    }

    #[test]
    fn what_may_have_been_applied_is_never_called_surely_not_applied() {
        for applied in [Applied::Unknown, Applied::Yes] {
            for code in [ErrorCode::Timeout, ErrorCode::Overloaded, ErrorCode::ShuttingDown] {
                assert_eq!(
                    CliExitCode::of(code, Some(applied)),
                    CliExitCode::OUTCOME_UNKNOWN,
                    "{code}"
                );
            }
        }
    }

    /// C13: both a child's exit code and the signal that killed it are passed on.
    #[test]
    fn a_child_ends_as_env_would() {
        for (raw, exit) in [(0, 0), (7 << 8, 7), (255 << 8, 255), (9, 137), (15, 143)] {
            assert_eq!(CliExitCode::of_child(ExitStatus::from_raw(raw)), CliExitCode(exit));
        }
    }

    /// C16: the manual does not drift from the table.
    #[test]
    fn generated_exit_codes_are_up_to_date() {
        let rows: String =
            TABLE.iter().map(|(code, meaning)| format!("| {code} | {meaning} |\n")).collect();
        let head = "<!-- `make manual` writes this from distdbctl/src/error/exit.rs. -->";
        let page = format!("{head}\n\n| code | meaning |\n|---|---|\n{rows}");
        expect_test::expect_file!["../../manual/generated/exit-codes.md"].assert_eq(&page);
    }
}
