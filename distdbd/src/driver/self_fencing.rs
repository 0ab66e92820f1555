//! Fences a node that can no longer safely act as a member, for one of two reasons:
//!
//! - Its files were deleted or replaced while it runs. Writes to an open file still succeed, but a
//!   restart would not find them.
//! - It has a twin, which votes and acknowledges under the same identity.
//!
//! A fenced node confirms and stores nothing more. It refuses writes, and disconnects from its
//! peers, which would count its votes and acknowledgements. It keeps running, because its memory
//! may be the only copy of the data. Requests that can't be answered from memory are refused at
//! once.

use std::io;

use common::node::{HostFacts, Node, Record};
use common::step::{Effects, Input, Protocol};
use common::storage::Save;
use distdb_protocol::identity::NodeName;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::cluster::{Explain, Fact};
use distdb_protocol::ops::failure::{Applied, ErrorCode, Failure};
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Kind, Request};
use distdb_protocol::ops::status::{MemberProgress, MemberStatus, PeerState};
use tokio::time::Instant;

use crate::disk::integrity::twin_mark;
use crate::driver::Driver;

const ADVICE: &str = "if no other node has the data, run distdbctl backup --read stale FILE before \
                      you stop this one; then restore it, or join again";

/// Whether the node has fenced itself, that is, stopped acting as a member. It does so if its data
/// files are lost, or if a second process runs with its identity.
#[derive(Debug, Default)]
pub(crate) struct SelfFencing {
    cause: Option<FencingCause>,
}

#[derive(Debug)]
enum FencingCause {
    /// A file in the data directory was truncated, deleted or replaced. The string is a message for
    /// the operator that names the file.
    Files(String),
    Twin,
}

impl SelfFencing {
    pub(super) fn is_fenced(&self) -> bool {
        self.cause.is_some()
    }

    pub(super) fn has_lost_files(&self) -> bool {
        matches!(self.cause, Some(FencingCause::Files(_)))
    }

    pub(super) fn has_twin(&self) -> bool {
        matches!(self.cause, Some(FencingCause::Twin))
    }

    /// Why the node has fenced itself (stopped acting as a member), with advice for the operator.
    /// `None` if it is not fenced.
    pub(super) fn reason(&self) -> Option<String> {
        self.cause.as_ref().map(|cause| format!("{}; {}", cause.what(), cause.advice()))
    }

    /// The status line for systemd if the node has fenced itself (stopped acting as a member);
    /// otherwise `None`.
    pub(super) fn summary(&self) -> Option<String> {
        self.cause.as_ref().map(|cause| format!("{}; run distdbctl explain", cause.state()))
    }

    /// The warning for `distdbctl top` if the node has fenced itself (stopped acting as a member).
    /// `own` is this node's name.
    pub(super) fn finding(&self, own: &NodeName) -> Option<Fact> {
        let is = format!("on {own}, {}", self.cause.as_ref()?.what());
        let what = if self.has_lost_files() { "lost files" } else { "twin" };
        Some(Fact { what: what.to_owned(), is, ok: false })
    }

    /// Keeps a node that has fenced itself (stopped acting as a member) from confirming a write.
    /// Such a node no longer stores anything, so the write may not be on disk. If `outcome` reports
    /// the write as applied, returns an "outcome unknown" error to send instead.
    pub(super) fn check_write(&self, outcome: &Result<Reply, Failure>) -> Result<(), Failure> {
        let Some(cause) = &self.cause else { return Ok(()) };
        if outcome.as_ref().is_err_and(|failure| failure.applied != Some(Applied::Yes)) {
            return Ok(());
        }
        Err(Failure { applied: Some(Applied::Unknown), ..cause.refusal() })
    }

    /// If this node has fenced itself (stopped acting as a member), corrects a reply such as
    /// `status` to show that. The core builds the reply, and does not know about fencing. `own` is
    /// this node's name.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others do not describe this node")]
    pub(super) fn amend(&self, own: &NodeName, mut reply: Reply) -> Reply {
        let Some(cause) = &self.cause else { return reply };
        let unready = |member: &mut MemberStatus| {
            if member.name == *own {
                member.state = PeerState::Syncing;
            }
        };
        match &mut reply {
            Reply::Status(status) => {
                status.progress = status.progress.and(Some(MemberProgress::Stalled));
                for peer in &mut status.peers {
                    peer.reason = Some(cause.state().to_owned());
                }
            }
            Reply::MemberList(list) => {
                for listed in &mut list.members {
                    unready(&mut listed.member);
                }
            }
            Reply::Explain(explain) => {
                let verdict = format!("{}, and refuses writes", cause.state());
                let facts =
                    vec![Fact { what: "disk".to_owned(), is: cause.what().to_owned(), ok: false }];
                **explain =
                    Explain { ok: false, verdict, facts, next: Some(cause.advice().to_owned()) };
            }
            _ => {}
        }
        reply
    }
}

impl FencingCause {
    fn state(&self) -> &'static str {
        match self {
            Self::Files(_) => "this node has lost its files",
            Self::Twin => "this node has a twin",
        }
    }

    fn what(&self) -> &str {
        match self {
            Self::Files(what) => what,
            Self::Twin => twin_mark::CAUSE,
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::Files(_) => ADVICE,
            Self::Twin => twin_mark::ADVICE,
        }
    }

    /// The error for requests to a node that has fenced itself (stopped acting as a member). The
    /// code `removed` makes clients try another node or give up, whereas `not_ready` would make
    /// them wait for this node.
    fn refusal(&self) -> Failure {
        Failure::new(ErrorCode::Removed, self.what()).with_hint(self.advice())
    }
}

/// Stands in for the disk once the node has fenced itself (stopped acting as a member), and
/// discards all log records. That is safe, because such a node acknowledges nothing to clients or
/// peers.
impl Save<Record> for SelfFencing {
    fn save(&mut self, _: &[Record]) -> io::Result<()> {
        assert!(self.is_fenced(), "until then, the disk is used");
        Ok(())
    }
}

impl Driver {
    /// Answers or refuses a request if this node has fenced itself (stopped acting as a member).
    /// Returns `None` if the request should be handled as usual: the node is not fenced, or can
    /// serve it from memory.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others go by their kind")]
    pub(super) fn answer_while_fenced(&self, request: &Request) -> Option<Result<Reply, Failure>> {
        let cause = self.fencing.cause.as_ref()?;
        let node = &self.node;
        let now = self.now();
        let reply = match request {
            Request::Status => Reply::Status(Box::new(node.status_with(now, &self.host_facts()))),
            Request::Members => node.member_list(),
            Request::Explain(params) => {
                Reply::Explain(Box::new(node.explain(now, params, HostFacts::default())))
            }
            _ => {
                return (!is_served_from_memory(node, request, cause))
                    .then(|| Err(cause.refusal()));
            }
        };
        Some(Ok(self.fencing.amend(&node.header().node, reply)))
    }

    /// Makes the node stop acting as a member if the latest listing of the data directory shows
    /// that a needed file is lost.
    pub(super) fn check_for_lost_files(&mut self, effects: &mut Effects<Node>) {
        if let Some(file) = self.storage.disk_mut().take_listing() {
            self.on_file_lost(&file, effects);
        }
    }

    /// Requests a new listing of the data directory and its free space, if the last one is too old.
    pub(super) fn request_listing(&mut self) {
        let age = self.housekeeping.listing_age(Instant::now());
        if self.storage.disk().is_listing_older(age) && !self.fencing.is_fenced() {
            let needed = self.storage.needed();
            let needs_key = self.keyring.is_settled();
            self.storage.disk_mut().list(needed, needs_key);
        }
    }

    pub(super) fn on_file_lost(&mut self, file: &str, effects: &mut Effects<Node>) {
        let path = self.storage.disk().path().join(file);
        let what = format!("{} was truncated, deleted or replaced", path.display());
        self.fence(FencingCause::Files(what), effects);
    }

    pub(super) fn on_twin(&mut self, effects: &mut Effects<Node>) {
        self.fence(FencingCause::Twin, effects);
    }

    fn fence(&mut self, cause: FencingCause, effects: &mut Effects<Node>) {
        if self.fencing.is_fenced() {
            return;
        }
        let what = cause.what();
        let advice = cause.advice();
        tracing::error!(
            "{what}, so this node refuses writes and disconnects from its peers; {advice}"
        );
        // End all watches and waits: a fenced node sees no more changes, so they would hang
        // forever.
        for request in self.clients.fail_watches_and_waits(&self.node.header(), &cause.refusal()) {
            self.node.step(self.now(), Input::Abandoned(request), effects);
        }
        self.fencing.cause = Some(cause);
        self.full_since = None;
        for peer in self.node.other_members().map(|member| member.id).collect::<Vec<_>>() {
            self.peers.disconnect(peer);
            self.node.step(self.now(), Input::PeerDown(peer), effects);
        }
    }
}

/// Whether a fenced node can still answer `request`: it needs neither the disk nor a peer, and does
/// not wait for a change.
fn is_served_from_memory(node: &Node, request: &Request, cause: &FencingCause) -> bool {
    if request.is_long() || request.is_write() {
        return false;
    }
    match request.kind() {
        Kind::Lead => false,
        Kind::Own => !request.may_change() || matches!(request, Request::Fault(_)),
        Kind::Read | Kind::Write => {
            let is_linearizable = matches!(request.read(), None | Some(Read::Linearizable))
                && node.mode_of_write(request) == Mode::Raft;
            let is_alone =
                node.raft().is_none_or(|raft| raft.configuration().majority() == 1 && raft.leads());
            // Linearizable reads are allowed only if this node is the sole voter, so that no other
            // node can have newer writes. Even then, refuse them if a second process runs with this
            // node's identity: that process may have accepted writes.
            !is_linearizable || is_alone && !matches!(cause, FencingCause::Twin)
        }
    }
}
