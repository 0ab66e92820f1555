//! Parses the new results as a released daemon writes them.

use distdb_protocol::ops::agents::{AgentPage, AgentRevoked};
use distdb_protocol::ops::forming::SecretList;
use distdb_protocol::ops::placement::{PreferredZone, Pruned, ZoneStatus};
use distdb_protocol::ops::scan::Page;
use distdb_protocol::ops::status::MemberProgress;
use serde_json::from_str;

pub fn released_lines_parse() {
    let text = r#"{"agents":[{"name":"web1","role":"web","key":"k","seen_ms":1,"expires_ms":2}],
        "next":"web2"}"#;
    let AgentPage { agents, next, .. } = from_str(text).expect("a page of agents");
    assert_eq!((agents[0].role.to_string(), agents[0].expires_ms), ("web".to_owned(), 2));
    assert!(next.is_some_and(|next| next != agents[0].name));

    let text = r#"{"changed":true,"open_invitation":"3bae79a30aecd09f"}"#;
    let revoked: AgentRevoked = from_str(text).expect("a revocation");
    let text = r#"{"secrets":["3bae79a30aecd09f"],"changed":false}"#;
    let listed: SecretList = from_str(text).expect("a list of secrets");
    assert!(revoked.changed && !listed.changed);
    assert_eq!(revoked.open_invitation.as_ref(), listed.secrets.first());

    let text = r#"{"name":"a","members":["node1","node2"],"voters":["node1"],"preferred":true}"#;
    let zone: ZoneStatus = from_str(text).expect("a zone");
    assert_eq!((zone.members.len(), zone.voters.len(), zone.preferred), (2, 1, true));
    let preferred: PreferredZone = from_str(r#"{"zone":"a","changed":true}"#).expect("a setting");
    assert_eq!(preferred.zone, Some(zone.name));
    let pruned: Pruned = from_str(r#"{"members":["node1"],"changed":true}"#).expect("members");
    assert_eq!(pruned.members, zone.voters);

    let page: Page = from_str(r#"{"items":[],"count":1,"omitted":2}"#).expect("a count");
    assert_eq!(page.omitted, Some(2));
    assert!(matches!(from_str(r#""catching_up""#), Ok(MemberProgress::CatchingUp)));
}
