//! The warnings of `explain` about the voters, and about members that disagree on `--seat-after` or
//! `--forget-after`.

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::time::Time;

use crate::config::Profile;
use crate::consensus::Raft;
use crate::consensus::configuration::Configuration;

/// Returns the warnings of `explain` about the voters, and about settings that differ between
/// members.
pub(super) fn facts(now: Time, raft: &Raft) -> impl Iterator<Item = Fact> {
    let members = raft.configuration();
    let pending =
        raft.pending_vote(now).map(|reason| format!("{reason}; wait for distdbctl health"));
    let unlinked =
        raft.unlinked_voters().map(|reason| format!("{reason}; check the network between them"));
    let votes = [unlinked, pending.or_else(|| voting_observer(members))];
    let settings = [differing_forget_after(members), differing_seat_after(members)];
    let all = votes.map(|is| ("votes", is)).into_iter().chain(settings.map(|is| ("settings", is)));
    all.filter_map(|(what, is)| Some(Fact { what: what.to_owned(), is: is?, ok: false }))
}

fn voting_observer(members: &Configuration) -> Option<String> {
    let (_, member) = members.members().find(|(_, member)| member.votes && member.is_observer)?;
    Some(format!("{} runs with --observer, but votes until a member can replace it", member.name))
}

fn differing_forget_after(members: &Configuration) -> Option<String> {
    let values = differences(
        members,
        |profile| profile.forget_after_ms.filter(|ms| *ms != u64::MAX),
        "never",
    )?;
    let all = members.members().filter(|(id, _)| members.profile_of(*id).forget_after_ms.is_none());
    let exposed: Vec<_> = all.map(|(_, member)| &member.name).collect();
    (!exposed.is_empty()).then(|| {
        format!(
            "--forget-after differs ({values}), and the leader's applies to {}; give each member \
             its own, which may be never",
            abbreviated_list(exposed)
        )
    })
}

fn differing_seat_after(members: &Configuration) -> Option<String> {
    members.spares().next()?;
    let values = differences(members, |profile| profile.voting.seat_after_ms, "the default")?;
    Some(format!("--seat-after differs ({values}), and the leader's applies; use one value"))
}

/// Describes which members have which value of a duration `setting`, or returns `None` if they
/// agree. Only members that may become leader count. `unset` is printed for a missing value.
fn differences(
    members: &Configuration,
    setting: fn(&Profile) -> Option<u64>,
    unset: &str,
) -> Option<String> {
    let mut by_value: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, member) in members.members().filter(|(id, _)| !members.is_permanent_observer(*id)) {
        by_value.entry(setting(members.profile_of(id))).or_default().push(&member.name);
    }
    let in_words = |ms| humantime::format_duration(Duration::from_millis(ms)).to_string();
    let values = by_value.into_iter().map(|(ms, names)| {
        format!("{} on {}", ms.map_or(unset.to_owned(), in_words), abbreviated_list(names))
    });
    let values: Vec<_> = values.collect();
    (values.len() > 1).then(|| values.join("; "))
}

/// The maximum number of members that a warning lists by name, so that a large cluster does not
/// fill the screen.
const NAMES_MAX: usize = 3;

fn abbreviated_list(mut names: Vec<&NodeName>) -> String {
    names.sort();
    let first: Vec<_> = names.iter().take(NAMES_MAX).map(|name| name.as_str()).collect();
    match names.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
