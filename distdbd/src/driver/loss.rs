//! A node whose files were deleted or replaced while it runs.
//!
//! Writes to an open file still succeed, but a restart would not find them. So the node confirms
//! nothing more: it refuses writes, and leaves its peers, which would count its votes and
//! acknowledgements. It keeps running, because its memory may be the only copy of the data.
//! Requests that memory alone can't answer are refused at once.

use std::io;

use common::identity::NodeName;
use common::modes::Mode;
use common::node::{HostFacts, Node, Record};
use common::ops::cluster::{Explain, Fact};
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::keys::Read;
use common::ops::reply::Reply;
use common::ops::request::{Kind, Request};
use common::ops::status::{Check, Health, MemberStatus, PeerState};
use common::protocol::{Effects, Input, Protocol};
use common::storage::Save;
use tokio::time::Instant;

use crate::driver::Driver;

const ADVICE: &str = "if no other node has the data, run distdbctl backup --read stale FILE before \
                      you stop this one; then restore it, or join again";

/// Whether the node still has its files.
#[derive(Debug, Default)]
pub(crate) struct Loss {
    /// What is missing, as a sentence.
    what: Option<String>,
}

impl Loss {
    pub(super) fn has_happened(&self) -> bool {
        self.what.is_some()
    }

    pub(super) fn what(&self) -> Option<&str> {
        self.what.as_deref()
    }

    /// A write that was under way is not confirmed: its record may never have been written.
    pub(super) fn check_write(&self, outcome: &Result<Reply, Failure>) -> Result<(), Failure> {
        let Some(what) = &self.what else { return Ok(()) };
        if outcome.as_ref().is_err_and(|it| it.applied != Some(Applied::Yes)) {
            return Ok(());
        }
        Err(Failure { applied: Some(Applied::Unknown), ..refusal(what) })
    }

    /// Corrects a report of the core, which knows nothing of the loss. `own` is this node.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others say nothing of readiness")]
    pub(super) fn amend(&self, own: &NodeName, mut reply: Reply) -> Reply {
        let Some(what) = &self.what else { return reply };
        let unready = |member: &mut MemberStatus| {
            if member.name == *own {
                member.state = PeerState::Syncing;
            }
        };
        match &mut reply {
            Reply::Status(status) => {
                (status.ready, status.reason) = (false, reason(what));
                for peer in &mut status.peers {
                    peer.reason = Some("this node has lost its files".to_owned());
                }
            }
            Reply::Members(list) => list.members.iter_mut().for_each(unready),
            Reply::MemberList(list) => {
                list.members.iter_mut().for_each(|it| unready(&mut it.member));
            }
            Reply::Explain(explain) => {
                let verdict = "this node has lost its files, and refuses writes".to_owned();
                let facts = vec![Fact { what: "disk".to_owned(), is: what.clone(), ok: false }];
                **explain = Explain { ok: false, verdict, facts, next: Some(ADVICE.to_owned()) };
            }
            _ => {}
        }
        reply
    }
}

fn reason(what: &str) -> String {
    format!("{what}; {ADVICE}")
}

/// Clients wait for a node that is `not_ready`. After `removed` they try another one, or give up.
fn refusal(what: &str) -> Failure {
    Failure::new(ErrorCode::Removed, what).with_hint(ADVICE)
}

/// Nothing that the node does after the loss is confirmed to anybody.
impl Save<Record> for Loss {
    fn save(&mut self, _: &[Record]) -> io::Result<()> {
        assert!(self.has_happened(), "until then, the disk is used");
        Ok(())
    }
}

impl Driver {
    /// The outcome of a request that the loss decides.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others go by their kind")]
    pub(super) fn answer_after_loss(&self, request: &Request) -> Option<Result<Reply, Failure>> {
        let (what, node, now) = (self.loss.what()?, &self.node, self.now());
        let reply = match request {
            Request::Ready => Reply::Check(Check { ok: false, reason: reason(what) }),
            Request::Health => {
                Reply::Health(Health { ok: false, reason: reason(what), backup_age_ms: None })
            }
            Request::Status => Reply::Status(Box::new(node.status_with(now, &self.host_facts()))),
            Request::Members => node.member_list(),
            Request::Explain(asked) => {
                Reply::Explain(Box::new(node.explain(now, asked, HostFacts::default())))
            }
            _ => return (!is_served_from_memory(node, request)).then(|| Err(refusal(what))),
        };
        Some(Ok(self.loss.amend(&node.header().node, reply)))
    }

    /// Takes the log writer's listing of the files, if a new one has come.
    pub(super) fn look_for_files(&mut self, effects: &mut Effects<Node>) {
        if let Some(file) = self.storage.disk_mut().take_listing() {
            self.on_loss(&file, effects);
        }
    }

    /// Asks for the next one, if that is due. It also has the free space.
    pub(super) fn ask_for_listing(&mut self) {
        let age = self.chores.listing_age(Instant::now());
        if self.storage.disk().is_listing_older(age) && !self.loss.has_happened() {
            let (needed, needs_key) = (self.storage.needed(), self.keyring.is_settled());
            self.storage.disk_mut().list(needed, needs_key);
        }
    }

    pub(super) fn on_loss(&mut self, file: &str, effects: &mut Effects<Node>) {
        if self.loss.has_happened() {
            return;
        }
        let what = format!(
            "{} was truncated, deleted or replaced",
            self.storage.disk().path().join(file).display()
        );
        tracing::error!(
            "{what}, so this node refuses writes and disconnects from its peers; {ADVICE}"
        );
        // Nothing will change here any more, so watches and waits would stay silent for ever.
        for request in self.clients.end_long(&self.node.header(), &refusal(&what)) {
            self.node.step(self.now(), Input::Abandoned(request), effects);
        }
        (self.loss.what, self.full_since) = (Some(what), None);
        for peer in self.node.other_members().map(|member| member.id).collect::<Vec<_>>() {
            self.peers.disconnect(peer);
            self.node.step(self.now(), Input::PeerDown(peer), effects);
        }
    }
}

/// Whether a request needs neither the disk nor a peer, and waits for no change.
fn is_served_from_memory(node: &Node, request: &Request) -> bool {
    if request.is_long() || request.is_write() {
        return false;
    }
    match request.kind() {
        Kind::Lead => false,
        Kind::Own => !request.may_change() || matches!(request, Request::Fault(_)),
        Kind::Read | Kind::Write => {
            let is_linearizable = matches!(request.read(), None | Some(Read::Linearizable))
                && node.mode_of_write(request) == Mode::Raft;
            !is_linearizable
                || node.raft().is_none_or(|it| it.configuration().majority() == 1 && it.leads())
        }
    }
}
