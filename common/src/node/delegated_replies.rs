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
    /// Leaves the successful replies to `member_invite` and `backup` to the code that drives this
    /// node, such as the daemon. That code must then use [`Self::submit`], and answer the requests
    /// in [`super::Submitted::delegated`].
    ///
    /// By default the node answers these requests itself, without an invitation token or backup
    /// data.
    pub fn delegate_replies(&mut self) {
        self.delegates_replies = true;
    }

    /// Returns the long-running jobs that the caller must run outside its main loop. After a job
    /// ends, the caller must call [`Self::submit`] again.
    ///
    /// From this call on, the node turns any work into such a job if it costs more than examining
    /// `cost_max` keys. If this method is never called, the node does all work inline.
    #[doc(hidden)]
    pub fn take_jobs(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.raft_mode.as_mut().map(|raft_mode| raft_mode.take_jobs(cost_max)).unwrap_or_default()
    }

    /// Returns whether raft mode can build only a part of the reply to `request`. The node
    /// completes a `list` whose keys may be in several modes. The code that drives the node may
    /// complete the replies to invitations and backups.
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
            // The `list` might have spanned several modes, but all keys with its prefix are in raft
            // mode. So raft mode's page is the complete answer.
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

    /// Builds the reply to an invitation or backup request from `facts`, in a cluster without a
    /// Raft log. After [`Self::delegate_replies`], it instead queues the reply for the code that
    /// drives this node, and returns `None`.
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
