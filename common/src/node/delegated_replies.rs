//! Replies for which no single mode knows enough. Each is built once, by the node or by its driver,
//! from what the modes contribute.

use crate::modes::Mode;
use crate::node::Node;
use crate::ops::reply::Reply;
use crate::ops::request::Request;
use crate::protocol::held_effects::DurabilityRequirement;
use crate::protocol::{Answer, Delegated, Effects, ReplyFacts, RequestId};
use crate::raft::SendTiming;
use crate::raft_mode::{BackgroundJob, RaftReplyPart, RaftReplyPartContent};

impl Node {
    /// Leaves the successful replies to `member_invite` and `backup` to the driver, which must use
    /// [`Self::submit`], and answer [`super::Submitted::delegated`]. Without this call, the node
    /// answers them itself, with no token and no data.
    pub fn delegate_replies(&mut self) {
        self.delegates = true;
    }

    /// The long work that the driver has to run beside its loop. When a job has ended, the driver
    /// submits again. From this call on, work is long if it costs more than looks at `cost_max`
    /// keys; a node whose driver never calls it does all work itself.
    #[doc(hidden)]
    pub fn take_jobs(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.raft_mode.as_mut().map(|it| it.take_jobs(cost_max)).unwrap_or_default()
    }

    /// Whether raft mode only contributes to the reply.
    pub(super) fn needs_contribution(&self, request: &Request) -> bool {
        if let Request::List(range) = request {
            return !request.takes_consensus() && self.may_span_modes(range);
        }
        self.delegates
            && matches!(
                request,
                Request::MemberInvite(_) | Request::AgentInvite(_) | Request::Backup(_)
            )
    }

    pub(super) fn on_partial_reply(&mut self, partial: RaftReplyPart, effects: &mut Effects<Self>) {
        let RaftReplyPart { request, header, when, content } = partial;
        let needs = if when == SendTiming::Now {
            DurabilityRequirement::Nothing
        } else {
            DurabilityRequirement::Raft
        };
        match content {
            RaftReplyPartContent::Facts(facts) => {
                self.delegated.push((needs, Delegated { request, header, facts }));
            }
            // All its keys are still in raft mode.
            RaftReplyPartContent::Page(range, page)
                if self.mode_of_all(&range.prefix) == Ok(Mode::Raft) =>
            {
                let answer = Answer::Reply(header, Ok(Reply::List(page)));
                match when {
                    SendTiming::Now => effects.answer_early(request, answer),
                    SendTiming::AfterSync => {
                        effects.needing(needs, |it| it.answer(request, answer));
                    }
                }
            }
            RaftReplyPartContent::Page(range, page) => {
                let answer = self.mixed_list(header, &range, page);
                effects.needing(DurabilityRequirement::Visible, |it| it.answer(request, answer));
            }
        }
    }

    /// The reply in a cluster without a log; `None` if the driver builds it.
    pub(super) fn reply_from(&mut self, request: RequestId, facts: ReplyFacts) -> Option<Reply> {
        if !self.delegates {
            return Some(facts.into_bare_reply());
        }
        self.delegated.push((
            DurabilityRequirement::Visible,
            Delegated { request, header: self.header(), facts },
        ));
        None
    }
}
