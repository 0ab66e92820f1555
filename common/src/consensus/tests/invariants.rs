//! Each test corrupts the state of a member, and expects a check of the invariants to panic.

use super::*;

/// Corrupts a follower of node 1, and lets it flush.
fn flush_after(corrupt: impl FnOnce(&mut Raft)) {
    let mut cluster = Cluster::led(3);
    let follower = cluster.nodes.get_mut(&2).expect("it is up");
    follower.check_invariants();
    corrupt(follower);
    cluster.step_all(2, Vec::new());
    // Release builds check nothing in a flush.
    cluster.raft(2).check_invariants();
}

#[test]
#[should_panic(expected = "committed entries are never removed")]
fn a_removed_committed_entry_is_caught() {
    flush_after(|raft| raft.log.truncate(raft.commit_index));
}

#[test]
#[should_panic(expected = "a node votes once in a term")]
fn a_second_vote_in_a_term_is_caught() {
    flush_after(|raft| raft.voted_for = Some(NodeId(3)));
}

#[test]
#[should_panic(expected = "a new term or vote is saved")]
fn a_term_that_would_never_be_saved_is_caught() {
    flush_after(|raft| raft.term = Term(raft.term.0 + 1));
}

#[test]
#[should_panic(expected = "every entry is saved")]
fn an_entry_that_would_never_be_saved_is_caught() {
    flush_after(|raft| {
        raft.log.append(Entry { term: raft.term, payload: Payload::Noop });
    });
}

#[test]
#[should_panic(expected = "only entries in the log count as durable")]
fn a_durable_position_beyond_the_log_is_caught() {
    flush_after(|raft| raft.durable = raft.durable.next());
}

#[test]
#[should_panic(expected = "a configuration is in use once it is in the log")]
fn an_ignored_configuration_is_caught() {
    flush_after(|raft| {
        let payload = Payload::Configuration(Box::new(voters_up_to(4)));
        raft.append(Entry { term: raft.term, payload });
    });
}
