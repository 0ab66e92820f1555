//! The daemon's command line, and the settings that are derived from it.

pub(crate) mod address;
pub(crate) mod defaults;
pub(crate) mod defaults_by_memory;
pub(crate) mod input_file;

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use clap::{FromArgMatches, Parser, ValueEnum};
use common::config::{Keeping, Policy, Profile, Seating, VotingSettings};
use distdb_input::time::Clock;
use distdb_input::variables::Variables;
use distdb_input::{duration, flags, size};
use distdb_protocol::identity::NodeName;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::keys::Moment;
use distdb_protocol::ops::placement::read_zone;
use distdb_protocol::sizes::SEGMENT_BYTES_MIN;
use distdb_protocol::sizes::scaled;
use distdb_protocol::time::millis;
use distdb_service::logging::LogFormat;
use distdb_store::kv::revision_jump::REVISION_ABOVE_MAX;

/// The commonly used flags, which the short help (`-h`) shows.
const SHORT_HELP_FLAGS: [&str; 7] =
    ["node", "listen", "secret_file", "bootstrap", "join", "advertise", "data_dir"];

const AFTER_HELP: &str = "\
--help shows all flags; 'distdbctl help distdbd' is the manual.
If the majority is lost permanently, see 'distdbctl help recover'.";

const AFTER_LONG_HELP: &str = "\
Memory: --quota limits keys and history. Writing a snapshot, or keeping the log for a member that \
is down, may each need as much again. Buffers take at most 640 MiB, plus 32 KiB per client and 32 \
MiB per connected peer. With less than 4 GiB of memory, they and the following limits are smaller. \
'distdbctl help limits' has the details.

Users: open requests and unread responses take at most 128 MiB each. One uid may use half of that, \
and as many connections and open requests as --user-limit allows. Its watches may take 160 MiB, \
of 640 MiB for all. A quarter of each limit is reserved for root and the daemon's user.

File descriptors: the daemon keeps 512 for itself, or up to 1,536 if its limit is high, and needs \
one for each client.

Exit codes: 0 stopped on request; 70 disk failure, corruption or a bug; 71 an address, port, \
host name or disk space is not available yet; 78 invalid configuration or data directory.

'distdbctl help distdbd' is the manual, and 'distdbctl help production' a checklist.";

/// The daemon of distdb, a replicated key-value store: one per node
#[derive(Debug, Clone, Parser)]
#[command(name = "distdbd", version, max_term_width = 100)]
#[command(after_help = AFTER_HELP, after_long_help = AFTER_LONG_HELP)]
pub(crate) struct DaemonArgs {
    /// The node's name: up to 63 letters, digits, '.', '_' or '-', starting with a letter or digit
    /// [default with --secret-file or --agent: the host name]
    #[arg(long, env = "DISTDB_NODE", value_name = "NAME")]
    pub(crate) node: NodeName,

    /// The address to listen on for peers; port 0 reuses the previous port or picks a free one, and
    /// writes it to RUNTIME/NAME/peer.addr [default with --secret-file: all addresses, at the port
    /// of --join]
    #[arg(long, env = "DISTDB_LISTEN", value_name = "HOST:PORT", value_parser = address::listen)]
    pub(crate) listen: String,

    /// The file with the cluster's secret, from 'distdbctl secret'. An empty node then joins the
    /// cluster at --join, or waits for 'distdbctl init'
    #[arg(long, env = "DISTDB_SECRET_FILE", value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,

    /// Create the cluster without 'distdbctl init', once all of these nodes are up and empty
    #[arg(long, env = "DISTDB_INITIAL_MEMBERS", value_name = "NAME,...", value_parser = names)]
    pub(crate) initial_members: Option<BTreeSet<NodeName>>,

    /// An empty node with the secret replaces a member of its name that has been absent for this
    /// long, and a new agent replaces one of its name and role. Use the same value on all members
    #[arg(long, env = "DISTDB_REPLACE_AFTER", value_name = "DURATION", default_value = "30s", value_parser = age)]
    pub(crate) replace_after: Duration,

    /// Create a new cluster of one node, if the data directory is empty
    #[arg(long, env = "DISTDB_BOOTSTRAP", value_parser = switch)]
    pub(crate) bootstrap: bool,

    /// Join a cluster, if the data directory is empty: HOST:PORT,... with --secret-file, or else a
    /// token from 'distdbctl member invite'. TOKEN,HOST:PORT adds an address of a member
    #[arg(long, env = "DISTDB_JOIN", value_name = "SEEDS")]
    pub(crate) join: Vec<String>,

    /// Read the token from this file, where other users can't see it
    #[arg(long, env = "DISTDB_JOIN_FILE", value_name = "FILE")]
    pub(crate) join_file: Option<PathBuf>,

    /// Store no data, and relay clients to the members, with the permissions of a role. It needs no
    /// --listen; 'distdbctl member invite --agent ROLE' prints the token for --join
    #[arg(long, env = "DISTDB_AGENT", value_parser = switch)]
    pub(crate) agent: bool,

    /// Create a new cluster from a backup, if the data directory is empty. PATH is a file, or a
    /// directory written by 'distdbctl backup --follow'
    #[arg(long, env = "DISTDB_RESTORE", value_name = "PATH")]
    #[arg(value_parser = distdb_input::path::backup_to_read())]
    pub(crate) restore: Option<PathBuf>,

    /// The point in time to restore: a revision, '10 min ago', '2026-01-31 12:00 local',
    /// 2026-01-31T12:00:00Z or @SECONDS [default: the newest]
    #[arg(long, env = "DISTDB_AT", value_name = "MOMENT", allow_hyphen_values = true)]
    // Only a restore parses it: a value that is left over must not prevent a start.
    pub(crate) at: Option<String>,

    /// With --restore or recover: continue above this revision, the highest that clients have seen
    #[arg(long, env = "DISTDB_REVISION_ABOVE", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=REVISION_ABOVE_MAX))]
    pub(crate) revision_above: Option<u64>,

    /// Exit after restoring and verifying the backup
    #[arg(long, env = "DISTDB_RESTORE_ONLY", value_parser = switch)]
    pub(crate) restore_only: bool,

    /// The address that peers connect to, if it differs from --listen [default with --secret-file
    /// and a wildcard address: detected, and corrected if peers can't reach it]
    #[arg(long, env = "DISTDB_ADVERTISE", value_name = "HOST:PORT", value_parser = address::reachable)]
    pub(crate) advertise: Option<String>,

    /// The data directory of this node [default: $DISTDB_DATA_DIR/NAME, else /var/lib/distdb/NAME
    /// for root, else $XDG_STATE_HOME/distdb/NAME]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// Accept a data directory that is a copy, or is marked as a twin. The original must not have
    /// run since it was copied, and must never run again. Needed only once
    #[arg(long, env = "DISTDB_MOVED", value_parser = switch)]
    pub(crate) moved: bool,

    /// The directory for the sockets of nodes [default: /run/distdb for root, else
    /// $XDG_RUNTIME_DIR/distdb]
    #[arg(long, env = "DISTDB_RUNTIME_DIR", value_name = "DIR")]
    pub(crate) runtime_dir: Option<PathBuf>,

    /// The default mode of keys in a new cluster; joining nodes ignore it
    #[arg(long, env = "DISTDB_MODE", value_enum, default_value_t = ReplicationModeArg::Raft)]
    pub(crate) mode: ReplicationModeArg,

    /// The number of voters in a new cluster; 'distdbctl member seats' changes it later [default:
    /// 3, or that of the backup]
    #[arg(long, env = "DISTDB_SEATS", value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) seats: Option<u8>,

    /// Keep a copy of the data, but never get a vote automatically. A voter gives up its vote once
    /// another member can take it
    #[arg(long, env = "DISTDB_OBSERVER", value_parser = switch)]
    pub(crate) observer: bool,

    /// An observer replaces a voter that has been down or behind for this long. The leader's
    /// setting applies [default: 10m; 5s after a clean stop, or three failures in a row]
    #[arg(long, env = "DISTDB_SEAT_AFTER", value_name = "DURATION", value_parser = age)]
    pub(crate) seat_after: Option<Duration>,

    /// Permanently remove non-voters that have been down for this long, or 'never'. A member's own
    /// setting applies, or else the leader's; without either, it stays [default for an agent: 30d,
    /// which is also its maximum]
    #[arg(long, env = "DISTDB_FORGET_AFTER", value_name = "DURATION", value_parser = age_or_never)]
    pub(crate) forget_after: Option<Duration>,

    /// This machine's rack, data centre or availability zone; voters are spread over the zones
    #[arg(long, env = "DISTDB_ZONE", value_name = "NAME", value_parser = read_zone)]
    pub(crate) zone: Option<String>,

    /// The interval between heartbeats
    #[arg(long, env = "DISTDB_HEARTBEAT_INTERVAL", value_name = "DURATION", default_value = "100ms", value_parser = short_duration::<10>)]
    pub(crate) heartbeat_interval: Duration,

    /// How long a peer may be silent before it counts as dead; at least three times the heartbeat
    /// interval of this node and of its peers
    #[arg(long, env = "DISTDB_ELECTION_TIMEOUT", value_name = "DURATION", default_value = "1s", value_parser = short_duration::<50>)]
    pub(crate) election_timeout: Duration,

    /// Write a snapshot after this many writes, or after 32 MiB of log. With more than 16 MiB
    /// of data, wait until the log is as large as the data, or has 16 times as many writes.
    /// While a voter is down, snapshots can come earlier
    #[arg(long, env = "DISTDB_SNAPSHOT_EVERY", value_name = "N", default_value = "100000", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) snapshot_every: u64,

    /// The size of a log segment: 64K to 1G; smaller on disks under 256M
    #[arg(long, env = "DISTDB_SEGMENT_SIZE", value_name = "SIZE", default_value = "16M", value_parser = segment_size)]
    pub(crate) segment_size: u64,

    /// How long the history of keys in raft mode is kept [default: 30d]
    #[arg(long, env = "DISTDB_HISTORY_AGE", value_name = "DURATION", value_parser = history_age)]
    pub(crate) history_age: Option<Duration>,

    /// The approximate maximum number of changes in the history. The leader's value applies to all
    /// members
    #[arg(long, env = "DISTDB_HISTORY_EVENTS", value_name = "N", default_value = "250000", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) history_events: u64,

    /// The approximate maximum size of the history; at most a sixteenth of the disk. By default,
    /// an eighth of the smallest member's memory, up to 1G
    #[arg(long, env = "DISTDB_HISTORY_SIZE", value_name = "SIZE", value_parser = size)]
    pub(crate) history_size: Option<u64>,

    /// The maximum size of the keys of all modes, with history, leases and locks; at most a quarter
    /// of the disk. Above it, puts fail, but deletes work. By default, a quarter of the smallest
    /// member's memory, up to 2G
    #[arg(long, env = "DISTDB_QUOTA", value_name = "SIZE", value_parser = size)]
    pub(crate) quota: Option<u64>,

    /// When writes are synced to the disk
    #[arg(long, env = "DISTDB_FSYNC", value_enum, default_value_t = FsyncMode::Always)]
    pub(crate) fsync: FsyncMode,

    /// The file mode of the control socket; whoever can write to it gets what the access rules allow
    #[arg(long, env = "DISTDB_SOCKET_MODE", value_name = "OCTAL", default_value = "0660", value_parser = octal)]
    pub(crate) socket_mode: u32,

    /// The group of the control socket, by name or number
    #[arg(long, env = "DISTDB_SOCKET_GROUP", value_name = "GROUP")]
    pub(crate) socket_group: Option<String>,

    /// The maximum number of connections per user, and of open requests. A value below the default
    /// also lowers the memory for its watches. Root and the daemon's user are exempt
    #[arg(long, env = "DISTDB_USER_LIMIT", value_name = "N", default_value = "4096", value_parser = user_limit)]
    pub(crate) user_limit: usize,

    /// The format of logs, on standard error
    #[arg(long, env = "DISTDB_LOG", value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log: LogFormat,

    /// The log level
    #[arg(long, env = "DISTDB_LOG_LEVEL", value_name = "LEVEL", default_value = "info", value_parser = level)]
    pub(crate) log_level: tracing::Level,

    /// Log reads and writes that take longer than this, with the time of each stage; at most one
    /// line per second
    #[arg(long, env = "DISTDB_SLOW_REQUEST", value_name = "DURATION", default_value = "250ms", value_parser = short_duration::<10>)]
    pub(crate) slow_request: Duration,

    /// Serve /metrics, /livez and /readyz over HTTP; only on 127.0.0.1, unless an IP address is
    /// given
    #[arg(long, env = "DISTDB_METRICS", value_name = "[IP:]PORT", value_parser = address::local)]
    pub(crate) metrics: Option<SocketAddr>,

    /// Write all events to this file, one JSON object per line, to compare them with the
    /// specification. Restarts append to it; it grows without limit
    #[arg(long, env = "DISTDB_TRACE", value_name = "FILE")]
    pub(crate) trace: Option<PathBuf>,

    /// Allow clients to inject faults, for tests
    #[arg(long, env = "DISTDB_ENABLE_FAULTS", value_parser = switch)]
    pub(crate) enable_faults: bool,

    /// Check the settings and the files that they name, without changing anything; exit with 0 or
    /// 78
    #[arg(long)]
    pub(crate) check_config: bool,
}

/// How keys are replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReplicationModeArg {
    /// Stored on this node, and sent to all connected peers without acknowledgement
    Broadcast,
    /// Acknowledged when it is on this node's disk, then sent to all others; concurrent writes are
    /// kept
    Causal,
    /// Acknowledged when it is on the disks of a majority
    Raft,
}

impl From<ReplicationModeArg> for Mode {
    fn from(arg: ReplicationModeArg) -> Self {
        match arg {
            ReplicationModeArg::Broadcast => Self::Broadcast,
            ReplicationModeArg::Causal => Self::Causal,
            ReplicationModeArg::Raft => Self::Raft,
        }
    }
}

/// Whether writes to the log are synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FsyncMode {
    /// Before a write is acknowledged
    Always,
    /// Left to the operating system: a power failure may lose acknowledged writes
    Never,
}

/// Parses the environment variable of a boolean flag, such as `DISTDB_AGENT=yes`.
pub(crate) fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("expected 1 or 0, true or false, yes or no, on or off".to_owned()),
    }
}

fn names(text: &str) -> Result<BTreeSet<NodeName>, String> {
    let mut names = BTreeSet::new();
    for word in text.split(',').map(str::trim) {
        if !names.insert(word.parse::<NodeName>().map_err(|error| error.to_string())?) {
            return Err(format!("{word} is listed twice"));
        }
    }
    Ok(names)
}

fn level(text: &str) -> Result<tracing::Level, String> {
    // Also accept "warning" and "err", as syslog and journalctl spell these levels.
    match text.to_ascii_lowercase().as_str() {
        "warning" => Ok(tracing::Level::WARN),
        "err" => Ok(tracing::Level::ERROR),
        other => other.parse().map_err(|_| "expected error, warn, info, debug or trace".to_owned()),
    }
}

/// Parses a revision or a time.
pub(crate) fn moment(text: &str) -> Result<Moment, String> {
    let clock = Clock::system();
    match text.trim().parse().ok().filter(|_| clock.bare_milliseconds(text).is_none()) {
        Some(revision) => Ok(Moment::Revision(revision)),
        None => clock.read(text).map(Moment::UnixMs),
    }
}

/// Parses a duration that is usually short. A bare number from `SECONDS_MIN` on is refused, because
/// etcd counts such settings in milliseconds.
fn short_duration<const SECONDS_MIN: u64>(text: &str) -> Result<Duration, String> {
    duration::check_unit(text, SECONDS_MIN)?;
    let duration = duration::read(text)?;
    if (Duration::from_millis(1)..=Duration::from_secs(3_600)).contains(&duration) {
        Ok(duration)
    } else {
        Err(duration::refusal(text, "expected a duration from 1ms to 1h"))
    }
}

/// Parses `--history-age`. A bare number that is a plausible count of hours is refused, because
/// etcd counts its retention in hours.
fn history_age(text: &str) -> Result<Duration, String> {
    match duration::bare_seconds(text) {
        Some(hours @ (1..60 | 72 | 96 | 168 | 336 | 720)) => {
            Err(duration::missing_unit(hours, "h"))
        }
        Some(_) | None => age(text),
    }
}

/// Parses a duration from one second to one year, as for `--history-age`.
fn age(text: &str) -> Result<Duration, String> {
    let age = duration::read(text)?;
    if (Duration::from_secs(1)..=AGE_MAX).contains(&age) {
        Ok(age)
    } else {
        Err(duration::refusal(text, "expected a duration from 1s to 1y"))
    }
}

fn age_or_never(text: &str) -> Result<Duration, String> {
    if text.trim().eq_ignore_ascii_case("never") { Ok(Duration::MAX) } else { age(text) }
}

/// The maximum of `--history-age` and similar flags. A longer history would not fit in memory.
const AGE_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

fn segment_size(text: &str) -> Result<u64, String> {
    match size::read(text)? {
        bytes if (SEGMENT_BYTES_MIN..=1 << 30).contains(&bytes) => Ok(bytes),
        _ => Err("expected a size from 64K to 1G, such as 16M".to_owned()),
    }
}

fn size(text: &str) -> Result<u64, String> {
    size::check_unit(text)?;
    let bytes = size::read(text)?;
    if bytes > 0 { Ok(bytes) } else { Err("expected a size above 0, such as 256M".to_owned()) }
}

fn user_limit(text: &str) -> Result<usize, String> {
    // The upper bound comes from memory: one user's memory budget has no space for more than 50,000
    // open requests.
    let limit = text.parse().ok().filter(|limit| (16..=50_000).contains(limit));
    limit.ok_or_else(|| "expected a number from 16 to 50000".to_owned())
}

fn octal(text: &str) -> Result<u32, String> {
    match u32::from_str_radix(text, 8) {
        Ok(mode) if mode <= 0o777 => Ok(mode),
        Ok(_) | Err(_) => Err("expected an octal mode such as 0660".to_owned()),
    }
}

/// The default of `--seats`.
const SEATS: usize = 3;

/// The default of `--history-age`.
const HISTORY_AGE: Duration = Duration::from_hours(30 * 24);

/// The default of `--seat-after`, the time after which an absent voter is replaced by another
/// member. It is long enough for the voter's machine to reboot.
const SEAT_AFTER: Duration = Duration::from_secs(600);
/// The default of `--seat-after` for a voter that has stopped cleanly: how long it may be absent
/// before another member replaces it as a voter. It is long enough for the daemon to restart.
const SEAT_AFTER_STOP: Duration = Duration::from_secs(5);

impl DaemonArgs {
    pub(crate) fn seating(&self) -> Seating {
        Seating {
            seats: self.seats.map_or(SEATS, usize::from),
            seat_after: self.seat_after.unwrap_or(SEAT_AFTER),
        }
    }

    pub(crate) fn policy(&self) -> Policy {
        let profile = Profile {
            zone: self.zone.clone(),
            forget_after_ms: self.forget_after.map(millis),
            voting: VotingSettings {
                is_observer: self.observer,
                seat_after_ms: self.seat_after.map(millis),
            },
        };
        let seat_after_stop = self.seat_after.is_none().then_some(SEAT_AFTER_STOP);
        Policy {
            profile,
            seat_after_stop,
            memory_bytes: defaults_by_memory::memory_bytes(),
            replace_after: self.replace_after,
            ..Policy::default()
        }
    }

    /// Returns the retention limits for raft mode: how much history and log are kept, and the
    /// storage quota.
    pub(crate) fn keeping(&self) -> Keeping {
        let Keeping { log_bytes, log_memory_bytes, .. } = Keeping::default();
        Keeping {
            age: self.history_age.unwrap_or(HISTORY_AGE),
            events: self.history_events,
            bytes: self.history_size.unwrap_or_else(defaults_by_memory::history_bytes),
            quota_bytes: Some(self.quota.unwrap_or(defaults_by_memory::QUOTA_BYTES_MAX)),
            is_quota_default: self.quota.is_none(),
            is_history_default: self.history_size.is_none(),
            log_bytes,
            log_memory_bytes: scaled(log_memory_bytes, defaults_by_memory::memory_bytes()),
        }
    }

    /// Checks the rules that involve more than one flag.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.restore.is_some() || self.at.is_none(), "--at needs --restore PATH");
        anyhow::ensure!(
            self.restore.is_some() || !self.restore_only,
            "--restore-only needs --restore PATH"
        );
        anyhow::ensure!(
            self.election_timeout >= self.heartbeat_interval * 3,
            "--election-timeout {} must be at least three times --heartbeat-interval {}",
            humantime::format_duration(self.election_timeout),
            humantime::format_duration(self.heartbeat_interval),
        );
        anyhow::ensure!(
            self.initial_members.is_none() || self.secret_file.is_some(),
            "--initial-members needs --secret-file FILE"
        );
        if self.agent {
            return Ok(());
        }
        anyhow::ensure!(
            !self.observer || !self.bootstrap && self.restore.is_none(),
            "--observer can't be used with --bootstrap or --restore: a cluster's first member votes"
        );
        // Ignore a `--listen` host name that does not resolve yet. It may resolve by the time the
        // daemon binds the port.
        let bound: Vec<_> = self.listen.to_socket_addrs().into_iter().flatten().collect();
        let is_wildcard = bound.iter().any(|address| address.ip().is_unspecified());
        anyhow::ensure!(
            self.advertise.is_some() || self.secret_file.is_some() || !is_wildcard,
            "--listen {} is a wildcard address; add --advertise HOST:PORT with one that \
             peers can reach",
            self.listen,
        );
        let is_shared = |metrics: SocketAddr| {
            let overlaps = |peer: &SocketAddr| {
                let is_any = peer.ip().is_unspecified() || metrics.ip().is_unspecified();
                *peer == metrics
                    || (is_any
                        && peer.is_ipv4() == metrics.is_ipv4()
                        && peer.port() == metrics.port())
            };
            metrics.port() != 0 && bound.first().is_some_and(overlaps)
        };
        anyhow::ensure!(
            !self.metrics.is_some_and(is_shared),
            "--listen and --metrics have the same port; give --metrics another, such as 9101"
        );
        Ok(())
    }
}

/// The result of parsing the command line and the environment variables.
pub(crate) struct ParsedCommandLine<A> {
    pub(crate) read: Result<A, clap::Error>,
    /// Warnings about environment variables, such as a misspelled name.
    pub(crate) warnings: Vec<String>,
    pub(crate) variables: Variables,
}

/// Parses the command line `words` and the environment variables according to `command`.
pub(crate) fn read<A: FromArgMatches>(
    command: clap::Command,
    words: &[OsString],
) -> ParsedCommandLine<A> {
    let variables = Variables::read(&command, words, &[("DISTDB_DATA_DIR", "data-dir")]);
    let mut command = flags::ignoring_case(command).mut_args(|arg| {
        let is_rare = arg.get_env().is_some() || arg.get_id() == "check_config";
        let is_rare = is_rare && !SHORT_HELP_FLAGS.contains(&arg.get_id().as_str());
        arg.hide_short_help(is_rare).hide_env_values(true)
    });
    // Apply the environment variables and the computed defaults to the flags. Skip this for
    // `--help`, so that the help still lists every variable.
    if !words.iter().any(|word| word == "-h" || word == "--help") {
        command = defaults::apply(variables.apply(command), words);
    }
    if !std::io::stdout().is_terminal() && env::var_os("COLUMNS").is_none() {
        command = command.term_width(80);
    }
    let matches = command.try_get_matches_from_mut(words).map_err(|error| variables.blame(error));
    let read = matches.and_then(|matches| A::from_arg_matches(&matches));
    ParsedCommandLine { read, warnings: variables.doubts(), variables }
}

#[cfg(test)]
mod tests;
