//! `member prune`, `member swap` and `member leader-zone`.

use std::time::Duration;

use common::ops::cluster::MemberChanged;
use common::ops::placement::{LeaderZone, PreferredZone, Prune, Pruned, Swap};
use common::ops::request::Request;
use common::ops::status::{MemberStatus, Members};
use common::time::millis;

use crate::support::prepared_request::PreparedRequest;
use crate::term::answer::{CommandOutput, TextOutput};
use crate::term::client::CliNodeClient;
use crate::term::error::{CliError, LocalErrorCode};
use crate::term::exit::CliExitCode;
use crate::term::interrupt;
use crate::term::output::CliOutputStreams;

/// The demotion follows with the leader's next heartbeat.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

pub(crate) fn prune(down_for: Option<Duration>, dry_run: bool) -> PreparedRequest {
    let mut prune = Prune::new();
    (prune.down_for_ms, prune.dry_run) = (down_for.map_or(0, millis), dry_run);
    PreparedRequest::new(Request::MemberPrune(prune), |reply: Pruned| {
        let lines = reply.members.iter().map(|name| vec![name.as_str().into()]);
        CommandOutput::new(TextOutput::Cells(lines.collect()), reply)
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

/// Waits until the node shows the former voter as an observer: a script may stop it next.
pub(crate) fn swap(
    client: &mut CliNodeClient,
    (voter, observer): (String, String),
    dry_run: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut swap = Swap::new(voter.clone(), observer);
    swap.dry_run = dry_run;
    let reply: MemberChanged = client.call(&Request::MemberSwap(swap))?;
    let still_votes = |it: &MemberStatus| {
        (it.name.as_str() == voter || it.id.to_string() == voter) && it.role != "observer"
    };
    let deadline = client.deadline();
    while reply.changed
        && client.call::<Members>(&Request::Members)?.members.iter().any(still_votes)
    {
        if deadline.remaining().is_zero() || interrupt::pause(LOOK_PAUSE).is_err() {
            let message = format!("{} was promoted, but {voter} still votes", reply.member);
            let error = CliError::new(LocalErrorCode::WaitedInVain, message);
            return Err(error.with_hint("see distdbctl explain"));
        }
    }
    let is_ok = !dry_run || reply.safe;
    output.answer(&CommandOutput::new(TextOutput::plain(&reply.summary), reply).fail_unless(is_ok))
}
