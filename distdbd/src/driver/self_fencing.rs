//! Fences a node that can no longer act as its member.
//!
//! - Its files were deleted or replaced while it runs. Writes to an open file still succeed, but a
//!   restart would not find them.
//! - It has a twin, which votes and acknowledges under the same identity.
//!
//! So the node confirms and stores nothing more: it refuses writes, and leaves its peers, which
//! would count its votes and acknowledgements. It keeps running, because its memory may be the only
//! copy of the data. Requests that memory alone can't answer are refused at once.

use std::io;

use common::identity::NodeName;
use common::modes::Mode;
use common::node::{HostFacts, Node, Record};
use common::ops::cluster::{Explain, Fact};
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::keys::Read;
use common::ops::reply::Reply;
use common::ops::request::{Kind, Request};
use common::ops::status::{MemberProgress, MemberStatus, PeerState};
use common::protocol::{Effects, Input, Protocol};
use common::storage::Save;
use tokio::time::Instant;

use crate::disk::integrity::twin_mark;
use crate::driver::Driver;

const ADVICE: &str = "if no other node has the data, run distdbctl backup --read stale FILE before \
                      you stop this one; then restore it, or join again";

/// Whether the node still has its files, and its identity to itself.
#[derive(Debug, Default)]
pub(crate) struct SelfFencing {
    cause: Option<FencingCause>,
}

#[derive(Debug)]
enum FencingCause {
    /// What is missing, as a sentence.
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

    /// Why the node is not ready, with advice.
    pub(super) fn reason(&self) -> Option<String> {
        self.cause.as_ref().map(|cause| format!("{}; {}", cause.what(), cause.advice()))
    }

    /// The status line for systemd.
    pub(super) fn summary(&self) -> Option<String> {
        self.cause.as_ref().map(|cause| format!("{}; run distdbctl explain", cause.state()))
    }

    /// The warning for `top`. `own` is this node.
    pub(super) fn finding(&self, own: &NodeName) -> Option<Fact> {
        let is = format!("on {own}, {}", self.cause.as_ref()?.what());
        let what = if self.has_lost_files() { "lost files" } else { "twin" };
        Some(Fact { what: what.to_owned(), is, ok: false })
    }

    /// A write that was under way is not confirmed: its record may never have been written.
    pub(super) fn check_write(&self, outcome: &Result<Reply, Failure>) -> Result<(), Failure> {
        let Some(cause) = &self.cause else { return Ok(()) };
        if outcome.as_ref().is_err_and(|it| it.applied != Some(Applied::Yes)) {
            return Ok(());
        }
        Err(Failure { applied: Some(Applied::Unknown), ..cause.refusal() })
    }

    /// Corrects a report of the core, which knows nothing of the fencing. `own` is this node.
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
            Reply::Members(list) => {
                for member in &mut list.members {
                    unready(member);
                }
            }
            Reply::MemberList(list) => {
                for it in &mut list.members {
                    unready(&mut it.member);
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

    /// Clients wait for a node that is `not_ready`. After `removed` they try another one, or give
    /// up.
    fn refusal(&self) -> Failure {
        Failure::new(ErrorCode::Removed, self.what()).with_hint(self.advice())
    }
}

/// Nothing that the node does while it is fenced is confirmed to anybody.
impl Save<Record> for SelfFencing {
    fn save(&mut self, _: &[Record]) -> io::Result<()> {
        assert!(self.is_fenced(), "until then, the disk is used");
        Ok(())
    }
}

impl Driver {
    /// The outcome of a request that the fencing decides.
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

    /// Takes the log writer's listing of the files, if a new one has come.
    pub(super) fn look_for_files(&mut self, effects: &mut Effects<Node>) {
        if let Some(file) = self.storage.disk_mut().take_listing() {
            self.on_loss(&file, effects);
        }
    }

    /// Requests the next listing, if that is due. It also has the free space.
    pub(super) fn request_listing(&mut self) {
        let age = self.housekeeping.listing_age(Instant::now());
        if self.storage.disk().is_listing_older(age) && !self.fencing.is_fenced() {
            let needed = self.storage.needed();
            let needs_key = self.keyring.is_settled();
            self.storage.disk_mut().list(needed, needs_key);
        }
    }

    pub(super) fn on_loss(&mut self, file: &str, effects: &mut Effects<Node>) {
        let path = self.storage.disk().path().join(file);
        let what = format!("{} was truncated, deleted or replaced", path.display());
        self.withdraw(FencingCause::Files(what), effects);
    }

    pub(super) fn on_twin(&mut self, effects: &mut Effects<Node>) {
        self.withdraw(FencingCause::Twin, effects);
    }

    fn withdraw(&mut self, cause: FencingCause, effects: &mut Effects<Node>) {
        if self.fencing.is_fenced() {
            return;
        }
        let what = cause.what();
        let advice = cause.advice();
        tracing::error!(
            "{what}, so this node refuses writes and disconnects from its peers; {advice}"
        );
        // Nothing will change here any more, so watches and waits would stay silent for ever.
        for request in self.clients.end_long(&self.node.header(), &cause.refusal()) {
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

/// Whether a request needs neither the disk nor a peer, and waits for no change.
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
                node.raft().is_none_or(|it| it.configuration().majority() == 1 && it.leads());
            // The twin of the only voter goes on writing.
            !is_linearizable || is_alone && !matches!(cause, FencingCause::Twin)
        }
    }
}
