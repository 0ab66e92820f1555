//! Constructors for the `#[non_exhaustive]` answer structs. The server is in another crate, so it
//! can't build them with struct literals.

use crate::identity::{InvitationId, LeaseId, NodeName};
use crate::ops::agents::{
    AgentCounts, AgentPage, AgentRevoked, InvitationList, ListedAgent, ListedInvitation,
};
use crate::ops::item::Item;
use crate::ops::placement::{PreferredZone, Pruned, ZoneStatus};
use crate::ops::range_watch::{KeyMeta, Progressed};
use crate::ops::scan::{Page, RangeDeleted};
use crate::ops::status::ClockSetBack;
use crate::ops::status::MemberStatus;
use crate::ops::transaction::{StepDone, Transacted};
use crate::ops::trust::OpenInvitation;
use crate::ops::urls::{ListedMember, MemberList, UrlsSet};

/// Defines `from_fields`, whose arguments are all fields of a struct.
macro_rules! from_fields {
    ($($name:ident($($field:ident: $type:ty),*);)*) => {$(
        impl $name {
            /// Builds the answer from all of its fields. This is not a stable API: the function
            /// gains an argument whenever the struct gains a field.
            #[doc(hidden)]
            #[allow(clippy::too_many_arguments, reason = "some answers have many fields")]
            pub fn from_fields($($field: $type),*) -> Self {
                Self { $($field),* }
            }
        }
    )*};
}

from_fields! {
    AgentCounts(connected: u64, away: u64);
    ClockSetBack(revision: u64, by_ms: u64);
    AgentPage(agents: Vec<ListedAgent>, next: Option<NodeName>);
    AgentRevoked(changed: bool, open_invitation: Option<InvitationId>);
    ListedAgent(name: NodeName, role: NodeName, key: String, seen_ms: u64, expires_ms: u64,
        connected: Option<bool>, member: Option<NodeName>, away_since_ms: Option<u64>);
    InvitationList(invitations: Vec<ListedInvitation>);
    ListedInvitation(open: OpenInvitation, role: Option<NodeName>);
    KeyMeta(create_revision: u64, mod_revision: u64, version: u64, lease: Option<LeaseId>);
    ListedMember(
        member: MemberStatus,
        client_urls: Vec<String>,
        one_way: bool,
        stale_urls: bool,
        zone: Option<String>
    );
    MemberList(members: Vec<ListedMember>);
    Page(items: Vec<Item>, count: Option<u64>, more: bool, cut: bool, revision: Option<u64>,
        omitted: Option<u64>, checksum: Option<u32>);
    PreferredZone(zone: Option<String>, changed: bool);
    Progressed(revision: u64, latest: u64, fresh: bool);
    Pruned(members: Vec<NodeName>, changed: bool);
    RangeDeleted(deleted: u64, previous: Option<Page>, revision: u64, duplicate: bool);
    Transacted(succeeded: bool, results: Vec<StepDone>, revision: u64, duplicate: bool);
    UrlsSet(changed: bool);
    ZoneStatus(name: String, members: Vec<NodeName>, voters: Vec<NodeName>, preferred: bool);
}
