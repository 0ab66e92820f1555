//! Adds to the core's answers what only the daemon knows.

use common::ops::cluster::{Explain, Fact};
use common::ops::reply::Reply;
use common::ops::status::{PeerState, Status};

/// What the daemon knows.
pub(super) struct Additions<'a> {
    pub(super) wal_bytes: u64,
    /// Whether the leader's last snapshot did not fit on the disk.
    pub(super) lacks_room: bool,
    pub(super) has_faults: bool,
    /// The disks and links that need attention.
    pub(super) findings: &'a dyn Fn() -> Vec<Fact>,
    /// Why the member with this name is not connected.
    pub(super) trouble: &'a dyn Fn(&str) -> Option<String>,
}

impl Additions<'_> {
    /// Adds it to replies that have fields for it.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the core knows all of the others")]
    pub(super) fn add_to(&self, reply: &mut Reply) {
        match reply {
            Reply::Hello(hello) if self.has_faults => hello.features.push("faults".to_owned()),
            Reply::Status(status) => self.add_to_status(status),
            Reply::Explain(explain) => self.add_to_explain(explain),
            _ => {}
        }
    }

    fn add_to_status(&self, status: &mut Status) {
        status.wal_bytes = self.wal_bytes;
        for peer in status.peers.iter_mut().filter(|peer| peer.state == PeerState::Down) {
            peer.reason = peer.reason.take().or_else(|| (self.trouble)(peer.name.as_str()));
        }
    }

    fn add_to_explain(&self, explain: &mut Explain) {
        if self.lacks_room && !explain.ok {
            let is = "the leader's last one did not fit on this node's disk".to_owned();
            explain.facts.push(Fact { what: "snapshot".to_owned(), is, ok: false });
            let how =
                "free disk space on this node, or delete keys and run distdbctl compact --keep 1s";
            explain.next = Some(how.to_owned());
        }
        explain.facts.extend((self.findings)());
        for fact in explain.facts.iter_mut().filter(|fact| !fact.ok) {
            let name = fact.what.strip_prefix("peer ");
            if let Some(reason) = name.and_then(self.trouble) {
                fact.is = format!("{}: {reason}", fact.is);
            }
        }
    }
}
