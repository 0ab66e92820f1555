//! Adds the JSON field `changed`, which tells automation whether an administrative command has
//! changed anything.
//!
//! The node's replies about members, modes and versions have that field. For the other replies,
//! it is added here, by comparing with a read before the command.
//!
//! That read may add half of `--timeout`, and the field is missing if it fails. Two commands that
//! run at once may both report the change. A `mode set` that had to be sent again reports one, too.

use clap::Args as ClapArgs;
use distdb_protocol::ops::access::AccessRules;
use distdb_protocol::ops::cluster::Transferred;
use distdb_protocol::ops::failure::{ErrorCode, Reason};
use distdb_protocol::ops::reply::{Compacted, Revoked};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Status;
use distdb_protocol::ops::trust::OpenInvitations;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, CliErrorCode};
use crate::output::answer::{CommandOutput, JsonSerializable, PrintableAnswer, TextOutput};

#[derive(Debug, Clone, Copy, ClapArgs)]
pub(crate) struct IfExistsFlag {
    /// Succeed without a change if it does not exist
    #[arg(long)]
    pub(crate) if_exists: bool,
}

/// The JSON output of a command with `--if-exists` that had nothing to do, for example because its
/// target does not exist.
#[derive(Serialize)]
struct IfExistsNoOpAnswer {
    changed: bool,
    /// For `member promote`, whether the member exists; `None` for other commands. If it does
    /// exist, there was nothing to do because it is already a voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    exists: Option<bool>,
}

/// Implements `--if-exists`: turns `error` into a successful answer if it only means that there was
/// nothing to do. Either the object does not exist, or `member promote` found that the member is
/// already a voter.
pub(crate) fn excuse(
    request: &Request,
    error: CliError,
) -> Result<Box<dyn PrintableAnswer>, CliError> {
    let is_absent =
        matches!(error.code, CliErrorCode::Node(ErrorCode::NotFound | ErrorCode::LeaseLost));
    let is_voter = error.reason == Some(Reason::AlreadyVoter);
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

/// Given a reply line, returns whether its request has changed anything; `None` if it can't be
/// parsed.
pub(crate) type ReplyChangedPredicate = Box<dyn Fn(&[u8]) -> Option<bool>>;

/// Prepares the JSON field `changed`, which says whether an administrative command had any effect.
/// Returns a function that computes the field from the reply to `request`.
///
/// Call this before sending `request`, because it reads the old state for comparison. Returns
/// `None` if that read fails, or if this kind of request needs no such field.
#[expect(clippy::wildcard_enum_match_arm, reason = "the answers of the others say what happened")]
pub(crate) fn judge(
    client: &mut CliNodeClient,
    request: &Request,
) -> Option<ReplyChangedPredicate> {
    Some(match request {
        Request::MemberInvite(_) | Request::AgentInvite(_) | Request::AccessRemove(_) => {
            Box::new(|_| Some(true))
        }
        Request::LeaseRevoke(_) => comparing_reply(|after: Revoked| !after.duplicate),
        Request::AccessAllow(allow) => {
            let AccessRules { rules } = read(client, &Request::AccessList)?;
            let rule =
                rules.iter().find(|rule| rule.who == allow.who && rule.prefix == allow.prefix);
            let rule = rule.cloned();
            comparing_reply(move |after: AccessRules| {
                !after.rules.iter().any(|current| Some(current) == rule.as_ref())
            })
        }
        Request::MemberWithdraw(withdraw) => {
            let OpenInvitations { invitations } = read(client, &Request::Invitations)?;
            let was_open = invitations.iter().any(|open| open.invitation == withdraw.invitation);
            Box::new(move |_| Some(was_open))
        }
        Request::TransferLeader(_) => {
            let leader = current_status(client)?.leader?;
            comparing_reply(move |after: Transferred| after.leader != leader)
        }
        Request::Compact(_) => {
            let floor = current_status(client)?.raft?.floor;
            comparing_reply(move |after: Compacted| after.floor > floor)
        }
        _ => return None,
    })
}

fn comparing_reply<R: DeserializeOwned>(
    differs: impl Fn(R) -> bool + 'static,
) -> ReplyChangedPredicate {
    Box::new(move |line| decode::result(line).ok().map(&differs))
}

/// Returns the node's status, after a linearizable read that makes the node catch up.
fn current_status(client: &mut CliNodeClient) -> Option<Status> {
    read::<AccessRules>(client, &Request::AccessList)?;
    read(client, &Request::Status)
}

fn read<R: DeserializeOwned>(client: &mut CliNodeClient, request: &Request) -> Option<R> {
    client.call_until(request, Deadline::after(client.timeout() / 2)).ok()?.result
}

/// Wraps an answer, and adds the field `changed` to each of its JSON objects.
#[derive(Serialize)]
pub(crate) struct AnswerWithChanged {
    pub(crate) changed: bool,
    #[serde(skip)]
    pub(crate) answer: Box<dyn PrintableAnswer>,
    /// Whether to print `{"changed": ...}` on its own when `answer` has no JSON output. If `false`,
    /// nothing is printed in that case.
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
        // Edit the JSON as text, so that the other fields keep their order.
        for fields in
            objects.split(|byte| *byte == b'\n').filter_map(|line| line.strip_suffix(b"}"))
        {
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
