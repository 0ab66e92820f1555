//! The sentences with which `trace` and `top` describe events to operators.

use serde_json::Value;

/// Returns the template of the sentence that describes the trace event `name` to operators. In the
/// template, `{field}` stands for that field of the event's JSON, `line`. Returns `None` for
/// internal events, which only the tools that verify traces need.
pub(super) fn sentence(name: &str, line: &Value) -> Option<&'static str> {
    let is = |member: &str| line[member] == true;
    Some(match name {
        "Start" => "started",
        "Link" => "connected to {name}",
        "Unlink" => "lost the connection to {peer}: {reason}",
        "Member" => "learned that {name} is at {address}",
        "RaiseHeld" => "did not raise the old cluster version: {reason}",
        "NameTaken" => "refused a second node named {name}",
        "ImplausibleWallClock" => "could not raise its revisions, because its wall clock is wrong",
        "DiskFull" if is("is_full") => "ran out of disk space",
        "DiskFull" => "has disk space again",
        "Suspect" => "suspects that {peer} has failed",
        "Trust" => "no longer suspects {peer}",

        "Write" | "ApplyWrite" if is("deleted") => "deleted {key}",
        "Write" | "ApplyWrite" => "stored {key}",
        "Deliver" if is("won") => "got a change of {key} from {from}",
        "Deliver" => "ignored an older change of {key} from {from}",
        "Miss" => "missed {writes} writes of {from}",
        "RequestSync" => "asked {donor} for its broadcast keys",
        "ServeSync" => "sent {entries} broadcast keys to {to}",
        "MergeChunk" => "got {entries} broadcast keys from {donor}",
        "DonorBehind" => "waits for {donor} to catch up",
        "BecomeReady" => "is ready for broadcast keys",
        "Repair" => "merged the keys of its peers; {changed} changed",

        "Originate" => "accepted a client's change of {key}",
        "Hold" => "holds back a write from {from} until earlier ones arrive",
        "BeginStateSync" => "began to fetch the causal keys of {donor}",
        "EndStateSync" => "fetched the causal keys of {donor}; {keys} changed",
        "AbandonStateSync" => "gave up fetching the causal keys of {donor}: {reason}",
        "ServeWithoutDonor" => "serves its own causal keys, as no other member is ready",
        "GiveState" => "sends its causal keys to {to}",
        "StatesDiffer" => "found that its causal keys differ from those of {peer}",
        "TakeCausalSnapshot" => "writes a snapshot of its causal keys",
        _ => return of_raft(name, line),
    })
}

fn of_raft(name: &str, line: &Value) -> Option<&'static str> {
    let is_granted = line["granted"] == true;
    let is_poll = line["ballot"] == "Pre";
    Some(match name {
        "BecomePreCandidate" => "has no leader, and asks who would vote for it",
        "BecomeCandidate" => "started an election for term {term}",
        "HandleRequestVote" if is_poll && is_granted => "would vote for {from}",
        "HandleRequestVote" if is_poll => "would not vote for {from}",
        "HandleRequestVote" if is_granted => "voted for {from} in term {asked}",
        "HandleRequestVote" => "refused to vote for {from} in term {asked}",
        "BecomeLeader" => "became the leader of term {term}",
        "StepDown" => "became a follower in term {term}",
        "LoseQuorum" => "lost contact with the majority",
        "Follow" => "follows {leader} in term {term}",
        "Transfer" => "hands the leadership to {to}",
        "Forget" => "removes {name}, which has been down for {down_ms} ms",
        "SlowDisk" => "takes {ms} ms to store an entry, and a majority {majority_ms} ms",
        "FellBack" => "found that {member} has lost entries that it had acknowledged",
        "Propose" => "proposed entry {entry}",
        "ProposeConfiguration" => "proposed the members {members}, with the voters {voters}",
        "Members" => "committed a change of the members; voters: {voters}",
        "HandleAppend" if line["outcome"].get("Conflict").is_some() => {
            "asked {from} for earlier entries, as it lacks {prev}"
        }
        "HandleAppend" => "got entries after {prev} from {from}",
        "HandleAppended" if line["ok"] == true => "heard that {from} has the log up to {index}",
        "HandleAppended" => "heard that {from} lacks entries after {index}",
        "AdvanceCommit" => "committed the log up to {index}",
        "Apply" => "applied the log up to {index}",
        "BeginRead" => "asked a majority to confirm reads",
        "ServeRead" => "confirmed reads",
        "TakeSnapshot" => "writes a snapshot up to entry {index}",
        "SendSnapshot" => "sends a snapshot to {to}",
        "InstallSnapshot" => "installed a snapshot up to entry {last}",
        "JoinRefused" => "was not allowed to join: {reason}",
        "Removed" => "was removed from the cluster",
        "Contradiction" => "refused entries of {from} that contradict the log after {index}",
        "Diverged" => "found that its state differs from the others' at entry {index}",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_that_nodes_remember_has_a_sentence() {
        for source in [
            include_str!("../../../../common/src/observe.rs"),
            include_str!("../../../../common/src/observe/causal.rs"),
        ] {
            let (_, variants) = source.split_once("pub enum ").expect("the events");
            let (variants, _) = variants.split_once("#[serde(untagged)]").expect("the details");
            for line in variants.lines().filter_map(|line| line.strip_prefix("    ")) {
                let name: String = line.chars().take_while(char::is_ascii_alphabetic).collect();
                assert!(name.is_empty() || sentence(&name, &Value::Null).is_some(), "{name}");
            }
        }
    }
}
