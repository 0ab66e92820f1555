//! `member prune`, `member swap`, `member transfer` and `member leader-zone`.

use std::time::Duration;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::admin::TransferLeader;
use distdb_protocol::ops::cluster::{MemberChanged, Transferred};
use distdb_protocol::ops::placement::{LeaderZone, PreferredZone, Prune, Pruned, Swap, ZoneStatus};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::{MemberStatus, Members, Status};
use distdb_protocol::time::millis;

use crate::cmd::cluster::member::unsent_warning;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::{CliNodeClient, Deadline};
use crate::connect::interrupt;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// How often `member swap` checks whether the voter that it demotes has become an observer (a
/// non-voting member). The change takes effect with the leader's next heartbeat.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn prune(down_for: Duration, dry_run: bool, has_causal_keys: bool) -> PreparedRequest {
    let mut prune = Prune::new();
    prune.down_for_ms = millis(down_for);
    prune.dry_run = dry_run;
    PreparedRequest::new(Request::MemberPrune(prune), move |reply: Pruned| {
        let names: Vec<&str> = reply.members.iter().map(NodeName::as_str).collect();
        let warning =
            (has_causal_keys && !names.is_empty()).then(|| unsent_warning(&names.join(", ")));
        let lines = names.into_iter().map(|name| vec![name.into()]);
        CommandOutput::new(TextOutput::Cells(lines.collect()), reply).with_warning(warning)
    })
}

pub(crate) fn leader_zone(zone: Option<String>, clear: bool) -> PreparedRequest {
    let mut request = LeaderZone::new();
    request.zone = zone.or(clear.then(String::new));
    PreparedRequest::new(Request::LeaderZone(request), |reply: PreferredZone| {
        CommandOutput::new(
            reply.zone.as_ref().map_or(TextOutput::NOTHING, TextOutput::plain),
            reply,
        )
    })
}

/// Runs `member transfer`. If the new leader is outside the zone that is preferred for leaders,
/// this warns that leadership will move back. If the preferred zone can't be fetched, the transfer
/// goes ahead without the warning.
pub(crate) fn transfer(
    client: &mut CliNodeClient,
    member: Option<String>,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let deadline = Deadline::after(client.timeout() / 4);
    let status = client.call_until::<Status>(&Request::Status, deadline);
    let mut zones =
        status.ok().and_then(|reply| reply.result).into_iter().flat_map(|status| status.zones);
    prepare_transfer(member, zones.find(|zone| zone.preferred)).run(client, output)
}

pub(super) fn prepare_transfer(
    member: Option<String>,
    preferred: Option<ZoneStatus>,
) -> PreparedRequest {
    let request = Request::TransferLeader(TransferLeader { member });
    PreparedRequest::new(request, move |reply: Transferred| {
        let other_zone = preferred.as_ref().filter(|zone| !zone.members.contains(&reply.leader));
        let warning = other_zone.map(|zone| {
            format!(
                "the leadership will return to the preferred zone {}; to prevent that, first run \
                 distdbctl member leader-zone --clear",
                zone.name
            )
        });
        CommandOutput::new(TextOutput::plain(&reply.leader), reply).with_warning(warning)
    })
}

/// Runs `member swap`, which makes a voter and an observer (a non-voting member) trade roles. It
/// returns only once the old voter is shown as an observer, because a script may stop that member
/// next.
pub(crate) fn swap(
    client: &mut CliNodeClient,
    (voter, observer): (String, String),
    dry_run: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut swap = Swap::new(voter.clone(), observer);
    swap.dry_run = dry_run;
    let reply: MemberChanged = client.call(&Request::MemberSwap(swap))?;
    let still_votes = |member: &MemberStatus| {
        (member.name.as_str() == voter || member.id.to_string() == voter)
            && member.role != "observer"
    };
    let deadline = client.deadline();
    while reply.changed
        && client.call::<Members>(&Request::Members)?.members.iter().any(still_votes)
    {
        if deadline.remaining().is_zero() || interrupt::pause(POLL_INTERVAL).is_err() {
            let message = format!("{} was promoted, but {voter} still votes", reply.member);
            let error = CliError::new(LocalErrorCode::WaitedInVain, message);
            return Err(error.with_hint("see distdbctl explain"));
        }
    }
    let is_ok = !dry_run || reply.safe;
    output.answer(&CommandOutput::new(TextOutput::plain(&reply.summary), reply).fail_unless(is_ok))
}
