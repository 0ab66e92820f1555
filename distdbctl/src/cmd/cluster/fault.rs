//! `fault`: injects link, disk and clock faults into a node that has faults enabled.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use distdb_input::size;
use distdb_protocol::ops::fault::{self, Direction, FaultKind, Faults};
use distdb_protocol::ops::request::Request;

use crate::cmd::prepared_request::PreparedRequest;
use crate::error::CliError;
use crate::flags::arguments::{delay, duration_or_zero};
use crate::output::answer::{CommandOutput, TextOutput, or_dash};

/// The subcommands of `fault`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum FaultCommand {
    /// Cut all links
    Isolate(FaultDirectionFlags),
    /// Cut the links to some peers
    Partition {
        /// Their names
        #[arg(required = true)]
        peers: Vec<String>,
        #[command(flatten)]
        ways: FaultDirectionFlags,
    },
    /// Drop messages
    Drop {
        /// The peer's name, or '*' for all
        peer: String,
        /// The probability, 0 to 1
        probability: f64,
        #[command(flatten)]
        ways: FaultDirectionFlags,
    },
    /// Delay messages
    Delay {
        /// The peer's name, or '*' for all
        peer: String,
        /// The additional time
        #[arg(value_parser = delay)]
        duration: Duration,
        #[command(flatten)]
        ways: FaultDirectionFlags,
    },
    /// Deliver messages twice
    Duplicate {
        /// The peer's name, or '*' for all
        peer: String,
        /// The probability, 0 to 1
        probability: f64,
        #[command(flatten)]
        ways: FaultDirectionFlags,
    },
    /// Limit the node's outgoing bandwidth
    Rate {
        /// The peer's name, or '*' for all
        peer: String,
        /// Bytes per second on each connection, such as 250K; at least 4K
        #[arg(value_name = "SIZE", value_parser = rate)]
        bytes: u32,
    },
    /// Slow down each sync of the node's disk
    Disk {
        /// The additional time
        #[arg(value_parser = delay)]
        duration: Duration,
    },
    /// Shift the node's wall clock
    Clock {
        /// The offset; negative: the clock is slow
        #[arg(value_name = "OFFSET", allow_hyphen_values = true, value_parser = offset)]
        ms: i64,
    },
    /// Print the active faults
    List,
    /// End all faults, or only those of the links to some peers
    Heal {
        /// Their names
        peers: Vec<String>,
    },
}

// The direction of the messages that a fault affects. Without a flag, it affects both.
#[derive(Debug, Clone, Copy, ClapArgs)]
pub(crate) struct FaultDirectionFlags {
    /// Only messages from the peer
    #[arg(long = "in", conflicts_with = "outward")]
    pub(crate) inward: bool,
    /// Only messages to the peer
    #[arg(long = "out")]
    pub(crate) outward: bool,
}

/// Parses a duration with an optional sign into milliseconds.
pub(crate) fn offset(text: &str) -> Result<i64, String> {
    let text = text.trim();
    let (is_negative, length) = match text.strip_prefix('-') {
        Some(length) => (true, length),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let wrong = "expected a duration with an optional sign, such as 1h, -1h or 0s";
    let length = duration_or_zero(length).map_err(|why| format!("{wrong}: {why}"))?;
    let ms = i64::try_from(length.as_millis()).map_err(|_| wrong)?;
    Ok(if is_negative { -ms } else { ms })
}

pub(crate) fn rate(text: &str) -> Result<u32, String> {
    u32::try_from(size::read(text.trim().trim_end_matches("/s"))?)
        .map_err(|_| "must be below 4096M".to_owned())
}

pub(crate) fn fault(fault: FaultCommand) -> Result<PreparedRequest, CliError> {
    Ok(PreparedRequest::new(
        Request::Fault(requested_fault(fault)?),
        |Faults { faults }: Faults| {
            let rows = faults.iter().map(|fault| {
                let direction = direction_name(fault.direction).to_owned();
                vec![fault.fault.clone(), fault.peer.clone(), direction, or_dash(fault.amount)]
            });
            let text = TextOutput::Table(&["fault", "peer", "direction", "amount"], rows.collect());
            CommandOutput::each(text, faults)
        },
    ))
}

/// Converts the subcommand into the fault to set. Returns `None` for `fault list`.
fn requested_fault(fault: FaultCommand) -> Result<Option<fault::Fault>, CliError> {
    let one = |kind, peer: String, ways| fault::Fault {
        kind,
        peers: if peer == ALL_PEERS { Vec::new() } else { vec![peer] },
        direction: direction(ways),
    };
    Ok(Some(match fault {
        FaultCommand::List => return Ok(None),
        FaultCommand::Isolate(ways) => one(FaultKind::Isolate, ALL_PEERS.to_owned(), ways),
        FaultCommand::Partition { peers, ways } => {
            let direction = direction(ways);
            fault::Fault { kind: FaultKind::Partition, peers: protocol_peers(peers), direction }
        }
        FaultCommand::Drop { peer, probability, ways } => {
            one(FaultKind::Drop(checked_probability(probability)?), peer, ways)
        }
        FaultCommand::Delay { peer, duration, ways } => one(FaultKind::Delay(duration), peer, ways),
        FaultCommand::Duplicate { peer, probability, ways } => {
            one(FaultKind::Duplicate(checked_probability(probability)?), peer, ways)
        }
        FaultCommand::Rate { peer, bytes } => fault::Fault {
            kind: FaultKind::Rate(bytes),
            peers: protocol_peers(vec![peer]),
            direction: Direction::Out,
        },
        FaultCommand::Disk { duration } => fault::Fault {
            kind: FaultKind::Disk(duration),
            peers: Vec::new(),
            direction: Direction::Both,
        },
        FaultCommand::Clock { ms } => fault::Fault {
            kind: FaultKind::Clock(ms),
            peers: Vec::new(),
            direction: Direction::Both,
        },
        FaultCommand::Heal { peers } => {
            let direction = Direction::Both;
            fault::Fault { kind: FaultKind::Heal, peers: protocol_peers(peers), direction }
        }
    }))
}

/// The word that stands for all peers in the arguments of `fault`. No node can have this name.
const ALL_PEERS: &str = "*";

/// Converts peer arguments for the protocol, in which an empty list means all peers.
fn protocol_peers(peers: Vec<String>) -> Vec<String> {
    if peers.iter().any(|peer| peer == ALL_PEERS) { Vec::new() } else { peers }
}

fn checked_probability(probability: f64) -> Result<f64, CliError> {
    // This also rejects infinity and NaN, which JSON can't represent.
    if (0.0..=1.0).contains(&probability) {
        return Ok(probability);
    }
    Err(CliError::usage(format!("expected a probability from 0 to 1, found {probability}")))
}

fn direction(ways: FaultDirectionFlags) -> Direction {
    match (ways.inward, ways.outward) {
        (true, false) => Direction::In,
        (false, true) => Direction::Out,
        (false, false) | (true, true) => Direction::Both,
    }
}

fn direction_name(direction: Direction) -> &'static str {
    match direction {
        Direction::Both => "both",
        Direction::In => "in",
        Direction::Out => "out",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_may_be_fast_or_slow() {
        for (text, ms) in [("1h", 3_600_000), ("-1h", -3_600_000), ("+5ms", 5), ("0s", 0)] {
            assert_eq!(offset(text), Ok(ms), "{text}");
        }
        for bad in ["", "-", "--1h", "one", "-2000y"] {
            assert!(offset(bad).is_err(), "{bad:?}");
        }
    }
}
