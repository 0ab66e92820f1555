//! Falsifies raft traces, by changing, removing or reordering lines. Each result must be rejected,
//! which shows that the check is not vacuous.

use serde_json::{Value, json};

use super::super::{Corrupted, Line};
use super::LAB;

/// A way in which a line can be wrong.
struct Corruption {
    what: &'static str,
    /// Of which events.
    ev: &'static str,
    /// Whether it would be wrong of this one; the lines are all there are.
    fits: fn(&[Line], usize) -> bool,
    /// Makes it so.
    corrupt: fn(&mut Vec<Line>, usize),
}

const WAYS: &[Corruption] = &[
    corruption("a vote is refused without a reason", "HandleRequestVote", is_vote, |lines, at| {
        lines[at].fields["granted"] = json!(false);
    }),
    corruption(
        "a vote is given to one who may not have it",
        "HandleRequestVote",
        is_refusal,
        |lines, at| {
            lines[at].fields["granted"] = json!(true);
        },
    ),
    corruption("a vote is not told", "HandleRequestVote", is_vote, remove),
    corruption("a vote is of another term", "HandleVote", always, |lines, at| {
        add(lines, at, "term");
    }),
    corruption("a candidate takes a term too far", "BecomeCandidate", always, |lines, at| {
        add(lines, at, "term");
    }),
    corruption("a candidate's log is longer", "BecomeCandidate", always, |lines, at| {
        add_in(lines, at, "last");
    }),
    corruption("a leader is of another term", "BecomeLeader", always, |lines, at| {
        add(lines, at, "term");
    }),
    corruption("a leader was no candidate", "BecomeCandidate", always, remove),
    corruption("a later term is too late", "UpdateTerm", is_alone, |lines, at| {
        add(lines, at, "term");
    }),
    corruption("an office does not end", "StepDown", is_alone, remove),
    corruption("a proposal is elsewhere", "Propose", always, |lines, at| {
        add_in(lines, at, "entry");
    }),
    corruption("a proposal is not told", "Propose", always, remove),
    corruption("other entries are sent", "SendAppend", is_sent, |lines, at| {
        lines[at].fields["entries"][0]["digest"] = json!(1);
    }),
    corruption("more is sent to be committed", "SendAppend", is_sent, |lines, at| {
        add(lines, at, "commit");
    }),
    corruption("entries come that were never sent", "HandleAppend", has_entries, |lines, at| {
        add_in(lines, at, "prev");
    }),
    corruption("entries do not come", "HandleAppend", has_entries, remove),
    corruption("entries that fit are refused", "HandleAppend", has_entries, |lines, at| {
        lines[at].fields["outcome"] = json!({"Conflict": {"prev": 0}});
    }),
    corruption("an observer is fed other entries", "HandleFed", always, |lines, at| {
        lines[at].fields["entries"][0]["term"] = json!(1_000_000);
    }),
    corruption("an observer takes more than it is fed", "HandleFed", always, |lines, at| {
        lines[at].fields["last"] = json!(1_000_000);
    }),
    corruption("more is acknowledged than is there", "SendAppended", is_ok, |lines, at| {
        add(lines, at, "index");
    }),
    corruption("an answer is before its sync", "Sync", is_acknowledged, |lines, at| {
        end_after_answer(lines, at);
    }),
    corruption("a vote arrives before its sync", "HandleVote", is_just_saved, |lines, at| {
        end_after_vote(lines, at);
    }),
    corruption("a leader counts itself before its sync", "Sync", commits, |lines, at| {
        end_after_commit(lines, at);
    }),
    corruption("a sync has no beginning", "BeginSync", is_ended, remove),
    corruption("a sync does not end", "Sync", is_acknowledged, remove),
    corruption("a sync covers what came after its beginning", "Sync", is_overtaken, |lines, at| {
        cover_all(lines, at);
    }),
    // Nobody has ever sent that: one entry more may have been acknowledged by another message.
    corruption("more is acknowledged than was", "HandleAppended", is_ok, |lines, at| {
        lines[at].fields["index"] = json!(1_000_000);
    }),
    corruption("it is committed without an answer", "HandleAppended", commits, remove),
    corruption("too much is committed", "AdvanceCommit", is_leaders, |lines, at| {
        add(lines, at, "index");
    }),
    corruption("too much is applied", "Apply", always, |lines, at| add(lines, at, "index")),
    corruption("a state is another", "Apply", is_compared, |lines, at| {
        lines[at].fields["hash"] = json!(1);
    }),
    corruption("a read is ahead", "BeginRead", always, |lines, at| add(lines, at, "index")),
    corruption("a read is of no round", "ServeRead", always, |lines, at| add(lines, at, "round")),
    corruption("a read waits for nobody", "BeginRead", waits, serve_at_once),
    corruption("a snapshot is of what is not applied", "TakeSnapshot", always, |lines, at| {
        take_more(lines, at);
    }),
    corruption("a snapshot goes further", "InstallSnapshot", always, |lines, at| {
        add_in(lines, at, "last");
    }),
    corruption("a configuration has no voters", "ProposeConfiguration", always, |lines, at| {
        lines[at].fields["voters"] = json!([]);
    }),
    corruption("a configuration is not told", "ProposeConfiguration", always, remove),
    corruption("the disk has more", "Sync", always, |lines, at| add_in(lines, at, "last")),
    corruption("the disk has another term", "Sync", always, |lines, at| add(lines, at, "term")),
    corruption("a term is forgotten", "Restart", is_second, |lines, at| {
        lines[at].fields["term"] = json!(0);
    }),
    corruption("a vote is forgotten", "Restart", has_voted, |lines, at| {
        lines[at].fields["voted_for"] = Value::Null;
    }),
    corruption("an entry is forgotten", "Restart", is_second, |lines, at| {
        if let Some(entries) = lines[at].fields["entries"].as_array_mut() {
            entries.pop();
        }
    }),
    corruption("an entry is another after a restart", "Restart", is_second, |lines, at| {
        lines[at].fields["entries"][0]["digest"] = json!(1);
    }),
    corruption("a node is in another term", "RaftState", always, |lines, at| {
        add(lines, at, "term");
    }),
    corruption("a node leads that does not", "RaftState", is_follower, |lines, at| {
        lines[at].fields["role"] = json!("leader");
    }),
    corruption("a log is longer", "RaftState", always, |lines, at| add_in(lines, at, "last")),
    corruption("a log ends otherwise", "RaftState", has_last, |lines, at| {
        lines[at].fields["holds"]["digest"] = json!(1);
    }),
    corruption("a node knows more to be committed", "RaftState", always, |lines, at| {
        add(lines, at, "commit");
    }),
    corruption("a leader contradicts what is committed", "HandleAppend", always, |lines, at| {
        lines[at].ev = "Contradiction".to_owned();
    }),
];

const fn corruption(
    what: &'static str,
    ev: &'static str,
    fits: fn(&[Line], usize) -> bool,
    corrupt: fn(&mut Vec<Line>, usize),
) -> Corruption {
    Corruption { what, ev, fits, corrupt }
}

/// The trace with each way once, of the lines that it fits one in the middle.
pub(super) fn all(lines: &[Line]) -> Vec<Corrupted> {
    // Other labs have events of the same names.
    let lines: Vec<Line> = lines.iter().filter(|line| line.lab == LAB).cloned().collect();
    let mut all = Vec::new();
    for Corruption { what, ev, fits, corrupt } in WAYS {
        let is_it = |at: &usize| lines[*at].ev == *ev && is_followed(&lines, *at);
        let fitting = (0..lines.len()).filter(is_it).filter(|at| fits(&lines, *at));
        let fitting: Vec<usize> = fitting.collect();
        if let Some(at) = fitting.get(fitting.len() / 2) {
            let mut lines = lines.clone();
            corrupt(&mut lines, *at);
            all.push(Corrupted { what: format!("{ev}: {what}"), at: *at, lines });
        }
    }
    all
}

fn add(lines: &mut [Line], at: usize, name: &str) {
    let number = &mut lines[at].fields[name];
    *number = json!(number.as_u64().unwrap_or(0) + 1);
}

fn add_in(lines: &mut [Line], at: usize, name: &str) {
    let number = &mut lines[at].fields[name]["index"];
    *number = json!(number.as_u64().unwrap_or(0) + 1);
}

fn remove(lines: &mut Vec<Line>, at: usize) {
    lines.remove(at);
}

/// The answer comes right behind the question.
fn serve_at_once(lines: &mut Vec<Line>, at: usize) {
    if let Some(served) = served(lines, at) {
        let line = lines.remove(served);
        lines.insert(at + 1, Line { lc: lines[at].lc, ..line });
    }
}

/// The sync at `at` ends only after the line at `after`.
fn end_after(lines: &mut [Line], at: usize, after: Option<usize>) {
    if let Some(after) = after {
        lines[at..=after].rotate_left(1);
    }
}

fn end_after_answer(lines: &mut [Line], at: usize) {
    let answer = next_of(lines, at, &["SendAppended"]);
    end_after(lines, at, answer);
}

fn end_after_commit(lines: &mut [Line], at: usize) {
    let commit = next_of(lines, at, &["AdvanceCommit"]);
    end_after(lines, at, commit);
}

fn end_after_vote(lines: &mut [Line], at: usize) {
    if let Some(sync) = syncs_of_voter(lines, at).first() {
        end_after(lines, *sync, Some(at));
    }
}

/// The sync reports the log as it is at its end.
fn cover_all(lines: &mut [Line], at: usize) {
    if let Some(state) = next_of(lines, at, &["RaftState"]) {
        lines[at].fields["last"] = lines[state].fields["last"].clone();
    }
}

/// So does the word that it is on the disk.
fn take_more(lines: &mut [Line], at: usize) {
    let id = lines[at].id.clone();
    let index = lines[at].fields["index"].clone();
    for line in &mut lines[at..] {
        let is_same = matches!(line.ev.as_str(), "TakeSnapshot" | "SaveSnapshot");
        if is_same && line.id == id && line.fields["index"] == index {
            line.fields["index"] = json!(index.as_u64().unwrap_or(0) + 1);
        }
    }
}

/// Whether the node tells what it is after this line. Where it crashed before, nobody knows what it had
/// done.
fn is_followed(lines: &[Line], at: usize) -> bool {
    let mut rest = lines[at..].iter().filter(|line| line.id == lines[at].id);
    let next =
        rest.find(|line| line.ev == "RaftState" || line.ev == "Restart" && line.lc > lines[at].lc);
    next.is_some_and(|line| line.ev == "RaftState")
}

fn always(_lines: &[Line], _at: usize) -> bool {
    true
}

fn is_vote(lines: &[Line], at: usize) -> bool {
    lines[at].fields["ballot"] != "Pre" && lines[at].fields["granted"] == true
}

fn is_refusal(lines: &[Line], at: usize) -> bool {
    lines[at].fields["ballot"] != "Pre" && lines[at].fields["granted"] == false
}

fn is_ok(lines: &[Line], at: usize) -> bool {
    lines[at].fields["ok"] == true
}

fn is_follower(lines: &[Line], at: usize) -> bool {
    lines[at].fields["role"] == "follower"
}

fn has_last(lines: &[Line], at: usize) -> bool {
    !lines[at].fields["holds"].is_null()
}

/// Lines of the same step behind it.
fn rest(lines: &[Line], at: usize) -> impl Iterator<Item = &Line> {
    let line = &lines[at];
    let is_same = |other: &&Line| other.lc == line.lc && other.id == line.id;
    lines[at + 1..].iter().take_while(is_same)
}

fn before(lines: &[Line], at: usize) -> impl Iterator<Item = &Line> {
    let line = &lines[at];
    let is_same = |other: &&Line| other.lc == line.lc && other.id == line.id;
    lines[..at].iter().rev().take_while(is_same)
}

/// An office that ends for no other reason than what is told.
fn is_alone(lines: &[Line], at: usize) -> bool {
    let is_known = |line: &Line| {
        matches!(
            line.ev.as_str(),
            "HandleAppend" | "HandleRequestVote" | "InstallSnapshot" | "Removed" | "UpdateTerm"
        )
    };
    !rest(lines, at).any(is_known) && !before(lines, at).any(is_known)
}

fn commits(lines: &[Line], at: usize) -> bool {
    rest(lines, at).any(|line| line.ev == "AdvanceCommit")
}

fn is_leaders(lines: &[Line], at: usize) -> bool {
    !before(lines, at).any(|line| line.ev == "HandleAppend")
}

/// The node's next line that is one of these events.
fn next_of(lines: &[Line], at: usize, events: &[&str]) -> Option<usize> {
    let is_it = |line: &Line| line.id == lines[at].id && events.contains(&line.ev.as_str());
    (at + 1..lines.len()).find(|other| is_it(&lines[*other]))
}

/// A follower's next answer acknowledges entries that only this sync has made durable.
fn is_acknowledged(lines: &[Line], at: usize) -> bool {
    let is_state = |line: &&Line| line.id == lines[at].id && line.ev == "RaftState";
    let durable = lines[..at].iter().rfind(is_state).map(|line| line.fields["durable"].as_u64());
    let events = ["SendAppended", "BeginSync", "InstallSnapshot", "Restart"];
    next_of(lines, at, &events).is_some_and(|next| {
        lines[next].ev == "SendAppended"
            && is_ok(lines, next)
            && durable.is_some_and(|durable| durable < lines[next].fields["index"].as_u64())
    })
}

/// The syncs of the voter in this term or later, before the vote arrives.
fn syncs_of_voter(lines: &[Line], at: usize) -> Vec<usize> {
    let vote = &lines[at].fields;
    let is_it = |line: &Line| {
        line.ev == "Sync"
            && line.id == vote["from"]
            && line.fields["term"].as_u64() >= vote["term"].as_u64()
    };
    (0..at).filter(|other| is_it(&lines[*other])).collect()
}

fn is_just_saved(lines: &[Line], at: usize) -> bool {
    syncs_of_voter(lines, at).len() == 1
}

fn is_ended(lines: &[Line], at: usize) -> bool {
    next_of(lines, at, &["Sync", "Restart"]).is_some_and(|next| lines[next].ev == "Sync")
}

/// The log has changed while it was synced.
fn is_overtaken(lines: &[Line], at: usize) -> bool {
    let state = next_of(lines, at, &["RaftState"]);
    state.is_some_and(|state| lines[state].fields["last"] != lines[at].fields["last"])
}

/// Somebody else has applied as much.
fn is_compared(lines: &[Line], at: usize) -> bool {
    let is_other = |line: &Line| {
        line.ev == "Apply"
            && line.id != lines[at].id
            && line.fields["index"] == lines[at].fields["index"]
    };
    lines.iter().any(is_other)
}

fn has_entries(lines: &[Line], at: usize) -> bool {
    let is_state = |line: &&Line| line.id == lines[at].id && line.ev == "RaftState";
    let last = lines[..at].iter().rfind(is_state).map(|line| &line.fields["last"]);
    let is_news =
        rest(lines, at).find(is_state).is_some_and(|state| Some(&state.fields["last"]) != last);
    is_news && lines[at].fields["outcome"].get("Up").is_some()
}

/// Entries that are received.
fn is_sent(lines: &[Line], at: usize) -> bool {
    let line = &lines[at];
    let is_it = |other: &Line| {
        other.ev == "HandleAppend"
            && other.fields["from"] == line.id
            && other.id == line.fields["to"]
            && ["term", "prev", "commit", "round"]
                .iter()
                .all(|name| other.fields[*name] == line.fields[*name])
    };
    let entries = line.fields["entries"].as_array().map_or(0, Vec::len);
    entries > 0 && lines[at..].iter().any(is_it)
}

fn served(lines: &[Line], at: usize) -> Option<usize> {
    let line = &lines[at];
    (at..lines.len()).find(|other| {
        let other = &lines[*other];
        other.ev == "ServeRead"
            && other.id == line.id
            && other.fields["round"] == line.fields["round"]
    })
}

/// A read that cannot be answered before others have.
fn waits(lines: &[Line], at: usize) -> bool {
    let line = &lines[at];
    served(lines, at).is_some_and(|served| {
        before(lines, served).any(|other| other.ev == "HandleAppended")
            && lines[served].lc > line.lc
    })
}

fn is_second(lines: &[Line], at: usize) -> bool {
    let is_first = |line: &Line| line.ev == "Restart" && line.id == lines[at].id;
    let entries = lines[at].fields["entries"].as_array().map_or(0, Vec::len);
    lines[..at].iter().any(is_first) && entries > 1
}

fn has_voted(lines: &[Line], at: usize) -> bool {
    is_second(lines, at) && !lines[at].fields["voted_for"].is_null()
}
