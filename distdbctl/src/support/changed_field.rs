//! Tells automation whether an administrative command has changed anything.
//!
//! The answers about members, modes and versions have a field `changed`. The other released answers
//! can't get one, so it is added here, by comparing with a read before the command.
//!
//! That read may add half of `--timeout`, and the field is missing if it fails. Two commands that
//! run at once may both report the change. A `mode set` that had to be sent again reports one, too.

use clap::Args as ClapArgs;
use common::ops::access::AccessRules;
use common::ops::cluster::Transferred;
use common::ops::failure::ErrorCode;
use common::ops::reply::{Compacted, Revoked};
use common::ops::request::Request;
use common::ops::status::Status;
use common::ops::trust::OpenInvitations;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::term::answer::{CommandOutput, JsonSerializable, PrintableAnswer, TextOutput};
use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::error::{CliError, CliErrorCode};
use crate::term::exit::CliExitCode;

#[derive(Debug, Clone, Copy, ClapArgs)]
pub(crate) struct IfExistsFlag {
    /// Succeed without a change if it does not exist
    #[arg(long)]
    pub(crate) if_exists: bool,
}

/// The answer of `--if-exists` if there is nothing to do.
#[derive(Serialize)]
struct IfExistsNoOpAnswer {
    changed: bool,
    /// Only for a promotion, whose goal is not reached if the member does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    exists: Option<bool>,
}

/// Turns an error into an answer if it is only that the object does not exist, or already votes.
pub(crate) fn excuse(
    request: &Request,
    error: CliError,
) -> Result<Box<dyn PrintableAnswer>, CliError> {
    let is_absent =
        matches!(error.code, CliErrorCode::Node(ErrorCode::NotFound | ErrorCode::LeaseLost));
    // That refusal has no code of its own.
    let is_voter = error.message.ends_with(" is already a voter");
    if !(is_absent || is_voter) || error.may_be_applied() {
        return Err(error);
    }
    let exists = matches!(request, Request::MemberPromote(_)).then_some(is_voter);
    let warning = (exists == Some(false)).then(|| format!("not promoted: {}", error.message));
    Ok(Box::new(
        CommandOutput::new(TextOutput::NOTHING, IfExistsNoOpAnswer { changed: false, exists })
            .with_warning(warning),
    ))
}

/// Finds out from the line of an answer whether its request has changed anything.
pub(crate) type ReplyChangedPredicate = Box<dyn Fn(&[u8]) -> Option<bool>>;

/// Call this before sending `request`. `None` if its answer needs no addition, or the read fails.
#[expect(clippy::wildcard_enum_match_arm, reason = "the answers of the others say what happened")]
pub(crate) fn judge(
    client: &mut CliNodeClient,
    request: &Request,
) -> Option<ReplyChangedPredicate> {
    Some(match request {
        Request::MemberInvite(_) | Request::AgentInvite(_) | Request::AccessRemove(_) => {
            Box::new(|_| Some(true))
        }
        Request::LeaseRevoke(_) => by(|after: Revoked| !after.duplicate),
        Request::AccessAllow(allow) => {
            let AccessRules { rules } = read(client, &Request::AccessList)?;
            let rule = rules.iter().find(|it| it.who == allow.who && it.prefix == allow.prefix);
            let rule = rule.cloned();
            by(move |after: AccessRules| !after.rules.iter().any(|it| Some(it) == rule.as_ref()))
        }
        Request::MemberWithdraw(withdraw) => {
            let OpenInvitations { invitations } = read(client, &Request::Invitations)?;
            let was_open = invitations.iter().any(|it| it.invitation == withdraw.invitation);
            Box::new(move |_| Some(was_open))
        }
        Request::TransferLeader(_) => {
            let leader = current_status(client)?.leader?;
            by(move |after: Transferred| after.leader != leader)
        }
        Request::Compact(_) => {
            let floor = current_status(client)?.raft?.floor;
            by(move |after: Compacted| after.floor > floor)
        }
        _ => return None,
    })
}

fn by<R: DeserializeOwned>(differs: impl Fn(R) -> bool + 'static) -> ReplyChangedPredicate {
    Box::new(move |line| decode::result(line).ok().map(&differs))
}

/// A linearizable read makes the node catch up first.
fn current_status(client: &mut CliNodeClient) -> Option<Status> {
    read::<AccessRules>(client, &Request::AccessList)?;
    read(client, &Request::Status)
}

fn read<R: DeserializeOwned>(client: &mut CliNodeClient, request: &Request) -> Option<R> {
    client.call_until(request, Deadline::after(client.timeout() / 2)).ok()?.result
}

/// An answer with the field `changed` in each of its objects.
#[derive(Serialize)]
pub(crate) struct AnswerWithChanged {
    pub(crate) changed: bool,
    #[serde(skip)]
    pub(crate) answer: Box<dyn PrintableAnswer>,
    /// Whether the field is printed even if there is no object. Released output stays empty.
    #[serde(skip)]
    pub(crate) stands_alone: bool,
}

impl PrintableAnswer for AnswerWithChanged {
    fn text(&self) -> Result<TextOutput, CliError> {
        self.answer.text()
    }

    fn json(&self, lines: &mut Vec<u8>) {
        let mut objects = Vec::new();
        self.answer.json(&mut objects);
        if objects.is_empty() && self.stands_alone {
            self.object(lines);
        }
        // As text, so that the other fields keep their order.
        for fields in objects.split(|byte| *byte == b'\n').filter_map(|it| it.strip_suffix(b"}")) {
            lines.extend(fields);
            lines.extend(format!(",\"changed\":{}}}\n", self.changed).bytes());
        }
    }

    fn warning(&self) -> Option<&str> {
        self.answer.warning()
    }

    fn exit(&self) -> CliExitCode {
        self.answer.exit()
    }
}
