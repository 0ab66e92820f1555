//! `lease`: manages leases, whose keys expire together unless the lease is kept alive.

use std::time::{Duration, Instant};

use clap::Subcommand;
use distdb_protocol::identity::LeaseId;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::locks::{LeaseGrant, LeaseList, LeaseShow, NamedLease};
use distdb_protocol::ops::reply::{self, Leases, Revoked};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Hello;
use distdb_protocol::time::millis;

use crate::cmd::changed_field::IfExistsFlag;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::binary_keys::BinaryKeysFlag;
use crate::connect::client::CliNodeClient;
use crate::connect::interrupt;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::flags::arguments::duration;
use crate::operands::flags::IdempotencyFlag;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput, or_dash};

/// The subcommands of `lease`, which manage leases.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum LeaseCommand {
    /// Create a lease, and print its id
    Grant {
        /// Its time to live
        #[arg(value_parser = duration)]
        ttl: Duration,
        /// Its id: up to 16 hexadecimal digits
        #[arg(long, value_name = "ID")]
        id: Option<LeaseId>,
        #[command(flatten)]
        once: IdempotencyFlag,
    },
    /// Show the remaining time and the keys of a lease
    Show {
        /// Its id
        id: LeaseId,
        #[command(flatten)]
        binary: BinaryKeysFlag,
    },
    /// List the leases that you may revoke
    #[command(visible_alias = "ls")]
    List {
        /// Also those of other users, with their owners; needs read for all keys
        #[arg(long)]
        all: bool,
    },
    /// Renew a lease for its full TTL
    Renew {
        /// Its id
        id: LeaseId,
    },
    /// Keep a lease alive until this command is stopped; exit 6 if it is lost
    Keep {
        /// Its id
        id: LeaseId,
    },
    /// Revoke a lease, delete its keys, and print their number
    Revoke {
        /// Its id
        id: LeaseId,
        #[command(flatten)]
        once: IdempotencyFlag,
        #[command(flatten)]
        if_exists: IfExistsFlag,
    },
}

pub(crate) fn grant(ttl: Duration, lease: Option<LeaseId>) -> PreparedRequest {
    let request = LeaseGrant { lease, ..LeaseGrant::new(millis(ttl)) };
    let to_output = |reply: reply::Lease| CommandOutput::new(TextOutput::plain(reply.lease), reply);
    PreparedRequest::new(Request::LeaseGrant(request), to_output)
}

pub(crate) fn renew(lease: LeaseId) -> PreparedRequest {
    let to_output = |reply: reply::Lease| CommandOutput::new(TextOutput::NOTHING, reply);
    PreparedRequest::new(Request::LeaseKeepAlive(NamedLease { lease }), to_output)
}

pub(crate) fn revoke(lease: LeaseId) -> PreparedRequest {
    let to_output = |reply: Revoked| CommandOutput::new(TextOutput::plain(reply.deleted), reply);
    PreparedRequest::new(Request::LeaseRevoke(NamedLease { lease }), to_output)
}

pub(crate) fn show(lease: LeaseId, binary: BinaryKeysFlag) -> PreparedRequest {
    let show = if binary.is_on { LeaseShow::from_bytes(lease, b"") } else { LeaseShow::new(lease) };
    PreparedRequest::new(Request::LeaseShow(show), format_lease)
}

/// Formats a lease: one line with its id and times, and then one line for each key.
fn format_lease(lease: reply::Lease) -> CommandOutput<reply::Lease> {
    let keys = lease.keys.iter().flatten().map(|key| vec![key.as_bytes().into()]);
    let row = row(&lease).into_iter().map(String::into_bytes).collect();
    let lines = [row].into_iter().chain(keys).collect();
    CommandOutput::new(TextOutput::Cells(lines), lease)
}

/// Shows a lease with all pages of its keys.
pub(crate) fn show_all(
    client: &mut CliNodeClient,
    lease: LeaseId,
    binary: BinaryKeysFlag,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut all: Option<reply::Lease> = None;
    client.pages(show(lease, binary).request, |_, page: reply::Lease| {
        match &mut all {
            Some(all) => all.keys.get_or_insert_default().extend(page.keys.into_iter().flatten()),
            None => all = Some(reply::Lease { more: false, next: None, ..page }),
        }
        Ok(())
    })?;
    let all = all.expect("there is one page at least");
    if !binary.is_on && all.keys.as_ref().is_some_and(|keys| (keys.len() as u64) < all.keys_count) {
        output.note("not all of its keys are listed; --binary includes binary keys");
    }
    output.answer(&format_lease(all))
}

pub(crate) fn list(all: bool) -> PreparedRequest {
    let request = Request::LeaseList(LeaseList { all, ..LeaseList::new() });
    PreparedRequest::new(request, move |Leases { leases, .. }| format_leases(leases, all))
}

fn format_leases(leases: Vec<reply::Lease>, shows_owner: bool) -> CommandOutput<reply::Lease> {
    const COLUMNS: &[&str] = &["lease", "ttl", "remaining", "keys", "owner"];
    let columns = &COLUMNS[..COLUMNS.len() - usize::from(!shows_owner)];
    let rows = leases.iter().map(|lease| {
        let owner = shows_owner.then(|| or_dash(lease.owner.as_ref()));
        row(lease).into_iter().chain(owner).collect()
    });
    CommandOutput::each(TextOutput::Table(columns, rows.collect()), leases)
}

/// Lists all pages of leases.
pub(crate) fn list_all(
    client: &mut CliNodeClient,
    all: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut leases = Vec::new();
    client.pages(list(all).request, |_, page: Leases| {
        leases.extend(page.leases);
        Ok(())
    })?;
    output.answer(&format_leases(leases, all))
}

fn row(lease: &reply::Lease) -> Vec<String> {
    let duration = |ms| humantime::format_duration(Duration::from_millis(ms)).to_string();
    let keys = lease.keys_count.to_string();
    vec![lease.lease.to_string(), duration(lease.ttl_ms), duration(lease.remaining_ms), keys]
}

/// Renews the lease after each third of its TTL, until the user interrupts or the lease is lost.
pub(crate) fn keep(client: &mut CliNodeClient, id: LeaseId) -> Result<CliExitCode, CliError> {
    let renew = |client: &mut CliNodeClient| client.call::<reply::Lease>(&renew(id).request);
    let cluster = |client: &mut CliNodeClient| {
        client.call::<Hello>(&Request::Hello).map(|hello| hello.cluster)
    };
    let mut ttl = Duration::from_millis(renew(client)?.ttl_ms);
    let mut renewed_at = Instant::now();
    let mut pause = ttl / 3;
    let original_cluster = cluster(client)?;
    loop {
        if interrupt::pause(pause).is_err() {
            return Ok(CliExitCode::DONE); // Ctrl-C is the normal way to stop.
        }
        let sent_at = Instant::now();
        // Renew only if the node still belongs to the same cluster. If the cluster was recreated,
        // the same lease id may now belong to another client.
        let renewal = cluster(client).and_then(|current| {
            if current.is_none() || current == original_cluster {
                renew(client)
            } else {
                Err(Failure::new(
                    ErrorCode::LeaseLost,
                    "the node now belongs to a different cluster",
                )
                .into())
            }
        });
        match renewal {
            Ok(reply) => {
                renewed_at = sent_at;
                ttl = Duration::from_millis(reply.ttl_ms);
                pause = ttl / 3;
            }
            Err(error) if error.code == CliErrorCode::Node(ErrorCode::LeaseLost) => {
                return Err(error);
            }
            // Give up only after a full TTL without a renewal. Until then, the node may come back,
            // or may have renewed the lease despite the error.
            Err(error) if renewed_at.elapsed() >= ttl => {
                let message = format!("the lease could not be kept alive in time: {error}");
                return Err(CliError {
                    code: CliErrorCode::Node(ErrorCode::LeaseLost),
                    message,
                    ..error
                });
            }
            Err(_) => pause = RETRY_PAUSE.min(ttl / 3),
        }
    }
}

/// The pause before a failed renewal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
