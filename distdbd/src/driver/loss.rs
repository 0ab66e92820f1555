//! A node whose files were deleted or replaced while it runs.
//!
//! Writes to an open file still succeed, but a restart would not find them. So the node confirms
//! nothing more: it refuses writes, and leaves its peers, which would count its votes and
//! acknowledgements. It keeps running, because its memory may be the only copy of the data.

use std::io;

use common::node::{HostFacts, Node, Record};
use common::ops::cluster::Fact;
use common::ops::failure::{Applied, ErrorCode, Failure};
use common::ops::reply::Reply;
use common::ops::request::{Kind, Request};
use common::ops::status::{Check, Health};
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

    /// A write that was under way is not confirmed: its record may never have been written.
    pub(super) fn check_write(&self, outcome: &Result<Reply, Failure>) -> Result<(), Failure> {
        let Some(what) = &self.what else { return Ok(()) };
        if outcome.as_ref().is_err_and(|it| it.applied != Some(Applied::Yes)) {
            return Ok(());
        }
        let failure = Failure::new(ErrorCode::NotReady, what).with_hint(ADVICE);
        Err(Failure { applied: Some(Applied::Unknown), ..failure })
    }

    /// The outcome of a request that the loss decides.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others go by their kind")]
    pub(super) fn answer(
        &self,
        request: &Request,
        host: impl FnOnce() -> HostFacts,
    ) -> Option<Result<Reply, Failure>> {
        let what = self.what.as_ref()?;
        let reason = format!("{what}; {ADVICE}");
        Some(Ok(match request {
            Request::Ready => Reply::Check(Check { ok: false, reason }),
            Request::Health => Reply::Health(Health { ok: false, reason, backup_age_ms: None }),
            Request::Explain(_) => {
                let verdict = "this node has lost its files, and refuses writes".to_owned();
                let facts = vec![Fact { what: "disk".to_owned(), is: what.clone(), ok: false }];
                let next = Some(ADVICE.to_owned());
                Reply::Explain(Box::new(host().explanation(false, verdict, facts, next)))
            }
            _ if request.is_write() || request.kind() == Kind::Lead => {
                return Some(Err(Failure::new(ErrorCode::NotReady, what).with_hint(ADVICE)));
            }
            _ => return None,
        }))
    }
}

/// Nothing that the node does after the loss is confirmed to anybody.
impl Save<Record> for Loss {
    fn save(&mut self, _: &[Record]) -> io::Result<()> {
        assert!(self.has_happened(), "until then, the disk is used");
        Ok(())
    }
}

impl Driver {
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
        (self.loss.what, self.full_since) = (Some(what), None);
        for peer in self.node.other_members().map(|member| member.id).collect::<Vec<_>>() {
            self.peers.disconnect(peer);
            self.node.step(self.now(), Input::PeerDown(peer), effects);
        }
    }
}
