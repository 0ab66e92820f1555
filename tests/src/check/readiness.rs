//! Served only when ready: a node answers reads, accepts writes and gives its state to a syncing
//! peer only after it has become ready, and it stays ready while it runs.
//!
//! Source: pitfalls S2, S8. TLA+: `ServesOnlyWhenSynced`. Within the commit in which a node becomes
//! ready, either behaviour is accepted, because the order of answers and events is unknown.

use common::modes::broadcast::message::{self, RepairMessage};
use common::node::Message;
use common::observe::Event;
use common::step::Answer;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::reply::Reply;

use super::{Batch, Check};

/// Nothing needs to be remembered.
#[derive(Debug, Default)]
pub(super) struct ServedOnlyWhenReady;

impl Check for ServedOnlyWhenReady {
    fn on_batch(&mut self, batch: &Batch<'_>) -> Result<(), String> {
        let was_ready = batch.was_ready;
        let mut events = batch.outbox.events();
        let became_ready = events.any(|event| matches!(event, Event::BecomeReady { .. }));
        if was_ready && became_ready {
            return Err("it became ready twice".to_owned());
        }
        if batch.state.is_ready() != (was_ready || became_ready) {
            return Err("it is ready, or not, without having said so".to_owned());
        }
        let mut answers = batch.outbox.answers.iter().map(|(_, answer)| answer);
        if was_ready && answers.clone().any(is_unready) {
            return Err("it said not_ready after it was ready".to_owned());
        }
        if was_ready || became_ready {
            return Ok(());
        }
        if answers.any(is_about_keys) {
            return Err("it answered before it was ready".to_owned());
        }
        if gives_state(batch) {
            return Err("it gave its state before it was ready".to_owned());
        }
        Ok(())
    }
}

fn is_about_keys(answer: &Answer) -> bool {
    let Answer::Reply(_, Ok(reply)) = answer else {
        return matches!(answer, Answer::Watch(_));
    };
    match reply {
        Reply::Put(_) | Reply::Get(_) | Reply::Delete(_) | Reply::List(_) => true,
        Reply::Count(_) | Reply::Conflicts(_) | Reply::Txn(_) | Reply::Compacted(_) => true,
        Reply::History(_) | Reply::PrefixHistory(_) | Reply::Diff(_) | Reply::Holder(_) => true,
        Reply::Lease(_) | Reply::Leases(_) | Reply::Revoked(_) => true,
        Reply::Page(_) | Reply::Transacted(_) | Reply::RangeDeleted(_) => true,
        Reply::Progressed(_) | Reply::UrlsSet(_) | Reply::MemberList(_) => false,
        Reply::Agents(_) | Reply::AgentRevoked(_) | Reply::InvitationList(_) => false,
        Reply::AuthChanged(_) | Reply::AuthFacts(_) => false,
        Reply::Claimed(_) | Reply::Unlocked(_) | Reply::Pushed(_) | Reply::Taken(_) => true,
        Reply::Watch(_) | Reply::Wait(_) | Reply::Sync(_) => true,
        Reply::Hello(_) | Reply::Cancel(_) | Reply::Status(_) => false,
        Reply::Check(_) | Reply::Fault(_) | Reply::Explain(_) | Reply::Modes(_) => false,
        Reply::MemberChanged(_) | Reply::Transferred(_) | Reply::Trace(_) => false,
        Reply::Initialized(_) | Reply::Secrets(_) => false,
        Reply::Invited(_) | Reply::Withdrawn(_) | Reply::Invitations(_) => false,
        Reply::Health(_) | Reply::Backup(_) | Reply::BackedUp(_) => false,
        Reply::Pruned(_) | Reply::PreferredZone(_) => false,
        Reply::Settings(_) | Reply::Report(_) | Reply::Metrics(_) => false,
        Reply::Rotating(_) | Reply::AccessRules(_) | Reply::Verdict(_) => false,
    }
}

/// Whether it says so of itself; a node that is ready may say it of all others, to a `sync`.
fn is_unready(answer: &Answer) -> bool {
    let Answer::Reply(_, Err(failure)) = answer else {
        return false;
    };
    let is_of_itself = failure.message.contains("is not ready yet");
    failure.code == ErrorCode::NotReady && is_of_itself
}

fn gives_state(batch: &Batch<'_>) -> bool {
    batch.outbox.messages.iter().any(|envelope| {
        matches!(
            &envelope.message,
            Message::Broadcast(
                message::Message::SyncChunk(_)
                    | message::Message::Repair(RepairMessage::Chunk(_))
                    | message::Message::Write { .. }
            )
        )
    })
}
