//! Classifies events: which mode they belong to, and whether they matter outside of the core.

use crate::observe::Event;

impl Event {
    /// Returns the `lab` field of this event's trace line, which says what protocol the event
    /// belongs to:
    ///
    /// - 1: broadcast mode, and the start, connection and member events of all modes;
    /// - 2: causal mode;
    /// - 3: Raft, and everything else.
    pub fn lab(&self) -> u32 {
        let is_of_broadcast = matches!(
            self,
            Self::Start { .. }
                | Self::Link { .. }
                | Self::Unlink { .. }
                | Self::Write { .. }
                | Self::Deliver { .. }
                | Self::Miss { .. }
                | Self::RequestSync { .. }
                | Self::ServeSync { .. }
                | Self::MergeChunk { .. }
                | Self::DonorBehind { .. }
                | Self::BecomeReady { .. }
                | Self::Repair { .. }
                | Self::Member { .. }
                | Self::NameTaken { .. }
                | Self::ImplausibleWallClock { .. }
                | Self::Broadcast(_)
        );
        match (self, is_of_broadcast) {
            (Self::Causal(_), _) => 2,
            (_, true) => 1,
            (_, false) => 3,
        }
    }

    /// Whether the daemon or simulator may have to react to this event. That is the case if it
    /// reports a change of a member, a peer connection, a Raft role or the node's readiness.
    pub fn is_news(&self) -> bool {
        match self {
            Self::Causal(event) => event.is_news(),
            Self::Start { .. }
            | Self::Link { .. }
            | Self::Unlink { .. }
            | Self::Member { .. }
            | Self::BecomeReady { .. }
            | Self::BecomeLeader { .. }
            | Self::StepDown { .. }
            | Self::Follow { .. }
            | Self::Members { .. }
            | Self::InstallSnapshot { .. }
            | Self::JoinRefused { .. }
            | Self::Removed
            | Self::Diverged { .. }
            | Self::DiskFull { .. } => true,
            Self::Write { .. }
            | Self::Deliver { .. }
            | Self::Miss { .. }
            | Self::RequestSync { .. }
            | Self::ServeSync { .. }
            | Self::MergeChunk { .. }
            | Self::DonorBehind { .. }
            | Self::Repair { .. }
            | Self::NameTaken { .. }
            | Self::RaiseHeld { .. }
            | Self::ImplausibleWallClock { .. }
            | Self::Broadcast(_) => false,
            Self::BecomePreCandidate { .. }
            | Self::BecomeCandidate { .. }
            | Self::HandleRequestVote { .. }
            | Self::LoseQuorum { .. }
            | Self::Propose { .. }
            | Self::ProposeConfiguration { .. }
            | Self::HandleAppend { .. }
            | Self::Contradiction { .. }
            | Self::HandleAppended { .. }
            | Self::AdvanceCommit { .. }
            | Self::Apply { .. }
            | Self::BeginRead { .. }
            | Self::ServeRead { .. }
            | Self::TakeSnapshot { .. }
            | Self::SendSnapshot { .. }
            | Self::Transfer { .. }
            | Self::SlowDisk { .. }
            | Self::FellBack { .. }
            | Self::Forget { .. }
            | Self::Raft(_) => false,
        }
    }
}
