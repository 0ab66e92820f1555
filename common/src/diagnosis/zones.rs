//! Reports in `status` and `explain` how the voters are spread over zones.

use std::collections::BTreeMap;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::cluster::Fact;
use distdb_protocol::ops::placement::ZoneStatus;
use distdb_protocol::ops::status::{MemberProgress, Status};

use crate::consensus::configuration::Configuration;

/// Lists the zones with their members and voters, sorted by name. The list is empty if no member
/// has a zone.
pub(super) fn list(members: &Configuration) -> Vec<ZoneStatus> {
    if !members.has_zones() {
        return Vec::new();
    }
    let mut by_name: Vec<_> = members.members().collect();
    by_name.sort_by_key(|(_, member)| &member.name);
    let mut zones = BTreeMap::new();
    for (node, member) in by_name {
        let name = members.zone_of(node).unwrap_or_default();
        let preferred = members.is_in_leader_zone(node);
        let empty = || ZoneStatus::from_fields(name.to_owned(), Vec::new(), Vec::new(), preferred);
        let zone = zones.entry(name).or_insert_with(empty);
        zone.members.push(member.name.clone());
        zone.voters.extend(member.votes.then(|| member.name.clone()));
    }
    zones.into_values().collect()
}

/// Returns the `explain` fact that says whether the working voters would keep a majority after the
/// loss of any one zone.
pub(super) fn fact(status: &Status) -> Option<Fact> {
    let works = |name: &&NodeName| {
        let peer = status.peers.iter().find(|peer| peer.name == **name);
        peer.map(|peer| status.progress_of(peer)).or(status.progress)
            < Some(MemberProgress::Stalled)
    };
    let working = |zone: &ZoneStatus| zone.voters.iter().filter(works).count();
    let all = status.zones.iter().map(working).sum::<usize>();
    let needed = voters(status) / 2 + 1;
    // `spare` is how many more voters may fail before the majority is lost. The subtraction fails
    // if it is lost already, or if no zones are configured (`all` is then 0).
    let spare = all.checked_sub(needed)?;
    let counts = status.zones.iter().map(|zone| format!("{} in {}", working(zone), name(zone)));
    let counts = counts.collect::<Vec<_>>().join(", ");
    let critical: Vec<_> =
        status.zones.iter().filter(|zone| working(zone) > spare).map(name).collect();
    let outlook = match critical.as_slice() {
        [] => "writes go on without any one zone".to_owned(),
        zones => format!("the loss of zone {} would stop writes", zones.join(" or ")),
    };
    let is = format!("working voters: {counts}; {outlook}");
    Some(Fact { what: "zones".to_owned(), is, ok: critical.is_empty() })
}

/// Returns advice for the operator if the loss of one zone would stop writes. `impaired_spares` are
/// the non-voters that are not promoted because their disk is slow, or because they can't reach
/// some voter.
pub(super) fn advice(status: &Status, impaired_spares: &[&NodeName]) -> Option<String> {
    fact(status).filter(|fact| !fact.ok)?;
    let most = status.zones.iter().map(|zone| zone.voters.len()).max()?;
    let lacking = status.zones.iter().filter(|zone| zone.voters.len() + 2 <= most);
    let passed_over =
        lacking.flat_map(|zone| &zone.members).filter(|member| impaired_spares.contains(member));
    let names: Vec<_> = passed_over.map(NodeName::as_str).collect();
    let what = match (status.zones.len(), voters(status)) {
        (..3, _) => "add a member in a third zone, since one or two zones can't be made safe",
        (_, 1 | 2 | 4) => "use 3 or 5 voters (distdbctl member seats)",
        (_, _) if !names.is_empty() => &format!(
            "check the disk and the links of {}: an observer with a slow disk, or without a \
                 link to a voter, gets no vote for its zone",
            names.join(", ")
        ),
        (_, _) => "each zone needs enough members that may vote; they are promoted within seconds",
    };
    Some(format!("to tolerate the loss of a zone, {what}"))
}

fn voters(status: &Status) -> usize {
    status.zones.iter().map(|zone| zone.voters.len()).sum()
}

fn name(zone: &ZoneStatus) -> &str {
    if zone.name.is_empty() { "(none)" } else { &zone.name }
}
