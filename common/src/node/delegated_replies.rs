//! Replies that no single mode can build, such as a list across several modes, or a backup. Each
//! mode contributes its part, and the node or its driver assembles the reply.

use crate::modes::Mode;
use crate::node::Node;
use crate::ops::reply::Reply;
use crate::ops::request::Request;
use crate::protocol::held_effects::DurabilityRequirement;
use crate::protocol::{Answer, Delegated, Effects, ReplyFacts, RequestId};
use crate::raft::SendTiming;
use crate::raft_mode::{BackgroundJob, RaftReplyPart, RaftReplyPartContent};

impl Node {
    /// Makes the driver build the successful replies to `member_invite` and `backup`. The driver
    /// must then use [`Self::submit`], and answer the requests in [`super::Submitted::delegated`].
    /// By default the node answers these requests itself, with no token and no backup data.
    pub fn delegate_replies(&mut self) {
        self.delegates_replies = true;
    }

    /// Takes the long jobs that the driver must run outside its main loop. After a job ends, the
    /// driver must call [`Self::submit`] again.
    ///
    /// From this call on, work becomes a job if it costs more than examining `cost_max` keys. If
    /// the driver never calls this method, the node does all work itself.
    #[doc(hidden)]
    pub fn take_jobs(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.raft_mode.as_mut().map(|raft_mode| raft_mode.take_jobs(cost_max)).unwrap_or_default()
    }

    /// Returns whether raft mode supplies only a part of the reply to `request`, which the node or
    /// its driver then completes.
    pub(super) fn needs_contribution(&self, request: &Request) -> bool {
        if let Request::List(range) = request {
            return !request.takes_consensus() && self.may_span_modes(range);
        }
        self.delegates_replies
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
            // All keys with the prefix turned out to be in raft mode, so the page is complete.
            RaftReplyPartContent::Page(range, page)
                if self.mode_of_all(&range.prefix) == Ok(Mode::Raft) =>
            {
                let answer = Answer::Reply(header, Ok(Reply::List(page)));
                match when {
                    SendTiming::Now => effects.answer_early(request, answer),
                    SendTiming::AfterSync => {
                        effects.needing(needs, |effects| effects.answer(request, answer));
                    }
                }
            }
            RaftReplyPartContent::Page(range, page) => {
                let answer = self.mixed_list(header, &range, page);
                effects.needing(DurabilityRequirement::Visible, |effects| {
                    effects.answer(request, answer);
                });
            }
        }
    }

    /// In a cluster without a log: builds the reply from `facts`, or delegates it to the driver and
    /// returns `None`.
    pub(super) fn reply_or_delegate(
        &mut self,
        request: RequestId,
        facts: ReplyFacts,
    ) -> Option<Reply> {
        if !self.delegates_replies {
            return Some(facts.into_bare_reply());
        }
        self.delegated.push((
            DurabilityRequirement::Visible,
            Delegated { request, header: self.header(), facts },
        ));
        None
    }
}
