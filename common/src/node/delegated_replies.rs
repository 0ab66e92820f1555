//! Replies that no single mode can build, such as a list across several modes, or a backup. Each
//! mode contributes its part, and the node or its driver assembles the reply.

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;

use crate::consensus::SendTiming;
use crate::modes::raft::{BackgroundJob, RaftReplyPart, RaftReplyPartContent};
use crate::node::Node;
use crate::step::held_effects::DurabilityRequirement;
use crate::step::{Answer, Delegated, Effects, ReplyFacts, RequestId};

impl Node {
    /// Returns the expensive jobs that the caller must run outside its main loop. After each job
    /// ends, the caller must call [`Self::submit`] again.
    ///
    /// `cost_max` sets the threshold for future work: anything that takes longer than examining
    /// that many keys becomes a job. Until this method is first called, the node does all work
    /// inline.
    pub fn take_jobs(&mut self, cost_max: u64) -> Vec<BackgroundJob> {
        self.raft_mode.as_mut().map(|raft_mode| raft_mode.take_jobs(cost_max)).unwrap_or_default()
    }

    /// Returns whether the reply to `request` needs data that Raft's state machine does not have.
    /// There are two cases. A `list` may have to include keys of other replication modes. And the
    /// daemon may have to add an invitation's token, or a backup's data.
    pub(super) fn needs_contribution(&self, request: &Request) -> bool {
        if let Request::List(range) = request {
            return !request.takes_consensus() && self.may_span_modes(range);
        }
        matches!(request, Request::MemberInvite(_) | Request::AgentInvite(_) | Request::Backup(_))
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
            // Raft mode passes a page of a `list` to this function in case keys of other
            // replication modes must be merged in. Here the whole prefix is in raft mode, so send
            // the page unchanged.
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

    /// Leaves the reply to an invitation or backup request to the driver, in a cluster without a
    /// Raft log. The node itself can't produce an invitation's token or a backup's data.
    pub(super) fn delegate(&mut self, request: RequestId, facts: ReplyFacts) {
        self.delegated.push((
            DurabilityRequirement::Visible,
            Delegated { request, header: self.header(), facts },
        ));
    }
}
