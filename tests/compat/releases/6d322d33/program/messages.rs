//! Builds the messages that Raft has gained.

use common::config::{Profile, VotingSettings};
use common::identity::NodeId;
use common::raft::message::Message;

pub fn new_ones_can_be_built() {
    let voting = VotingSettings { is_observer: true, ..VotingSettings::default() };
    let profile = Message::VotingProfile(Profile::default(), voting);
    assert!(matches!(profile, Message::VotingProfile(_, it) if it.is_observer));

    let failures = Message::Failures(vec![(NodeId(2), 3_u32)]);
    assert!(matches!(failures, Message::Failures(it) if it.len() == 1));

    assert!(matches!(Message::StopConfirmed, Message::StopConfirmed));
}
