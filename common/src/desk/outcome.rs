//! Answers writes by the outcomes of their commands.

use crate::desk::answer::{has_keys, lost};
use crate::desk::request::RETRY_AFTER_MS;
use crate::desk::{Desk, Effects};
use crate::kv::outcome::{Outcome, Refused};
use crate::kv::session::{forgotten, too_many_clients};
use crate::ops::failure::{Applied, ErrorCode, Failure};
use crate::ops::reply::{Reply, Unlocked};
use crate::protocol::RequestId;
use crate::raft::Way;

impl Desk {
    /// Answers a write with its outcome.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need nothing but a reply")]
    pub(super) fn complete(
        &mut self,
        id: RequestId,
        outcome: Outcome,
        duplicate: bool,
        way: Way,
        effects: &mut Effects,
    ) {
        match outcome {
            // The commit index must be on the disk first.
            Outcome::ModeSet => self.show_modes(id, None, Way::Late, effects),
            Outcome::ModeAwaited { change } => {
                self.show_modes(id, Some(change), Way::Late, effects);
            }
            Outcome::Refused(why) => self.fail(id, refused(why), way, effects),
            Outcome::Claimed { token, is_granted } => {
                self.on_claimed(id, (token, is_granted), way, effects);
            }
            Outcome::Unlocked { released } => {
                let reply = Reply::Unlocked(Unlocked { released, duplicate });
                self.on_unlocked(id, reply, way, effects);
            }
            other => match other.into_reply(duplicate) {
                Some(reply) => self.succeed(id, reply, way, effects),
                // No correct leader answers a client's write like this.
                None => self.fail(id, lost(), way, effects),
            },
        }
    }
}

/// The failure for a command that was refused.
pub(super) fn refused(why: Refused) -> Failure {
    let condition_failed = |message: &str| Failure::new(ErrorCode::ConditionFailed, message);
    match why {
        Refused::HasKeys => has_keys("the cluster"),
        Refused::OtherMode(mode) => {
            // This node used an older mode table.
            let message = format!("the key has just come to {} mode", mode.as_str());
            Failure::new(ErrorCode::NotReady, message).retry_after_ms(RETRY_AFTER_MS)
        }
        Refused::OtherCommand => {
            Failure::bad_request("member `request`: that client and seq came with another body")
        }
        Refused::Forgotten => forgotten(),
        Refused::Untold | Refused::UntoldUnchanged => {
            let message = "member `request`: it was executed, and its answer is no longer stored";
            let failure = Failure::new(ErrorCode::Timeout, message);
            let has_changed = why == Refused::Untold;
            let applied = if has_changed { Applied::Yes } else { Applied::No };
            Failure { applied: Some(applied), ..failure }
        }
        Refused::TooManyModes => Failure::new(ErrorCode::TooLarge, "the mode table is full"),
        Refused::Unreadable => {
            Failure::new(ErrorCode::Version, "the members don't know this operation")
        }
        Refused::Condition { mod_revision: 0 } => {
            condition_failed("the condition is false: the key does not exist")
        }
        Refused::Condition { mod_revision } => condition_failed(&format!(
            "the condition is false: revision {mod_revision} wrote the key last"
        )),
        Refused::Fenced => {
            condition_failed("another client has got the lock since, or the token is invalid")
        }
        Refused::NoLease => {
            let message = "there is no such lease: its time is over, or it was revoked";
            Failure::new(ErrorCode::LeaseLost, message)
        }
        Refused::LeaseExists => condition_failed("there is a lease with that id already"),
        Refused::TooMany => Failure::new(ErrorCode::Overloaded, "there are too many of these"),
        Refused::NotANumber => Failure::bad_request("the value is not a 64-bit integer"),
        Refused::Overflow => Failure::bad_request("the sum is beyond 64 bits"),
        Refused::TooLarge => {
            let message =
                "its answer would have more than 2.5 MiB, or with `once` more than 64 KiB";
            Failure::new(ErrorCode::TooLarge, message)
        }
        Refused::Busy => Failure::new(ErrorCode::Busy, "the lock is held, or claimed"),
        Refused::OtherOnce => {
            Failure::bad_request("member `once`: that id came with another operation")
        }
        Refused::TooManyOnce => {
            Failure::new(ErrorCode::Quota, "too many `once` ids were used in the last day")
        }
        Refused::Future => Failure::bad_request("that revision is yet to come"),
        Refused::TooManyClients => too_many_clients(),
        Refused::TooManyKeys => {
            let message = "a transaction removes 10,000 keys by their prefixes at most";
            Failure::new(ErrorCode::TooLarge, message).with_hint("delete the prefix by itself")
        }
        Refused::OtherChange => {
            let message = "another prefix is about to change its mode";
            Failure::new(ErrorCode::Overloaded, message).retry_after_ms(RETRY_AFTER_MS)
        }
    }
}
