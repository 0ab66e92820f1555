//! Finds the mode for each kind of request, and refuses requests that this mode does not support.

use std::fmt::Debug;

use distdb_protocol::key::Key;
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::acks::Acks;
use distdb_protocol::ops::failure::{ErrorCode, Failure, Reason};
use distdb_protocol::ops::keys::{Read, Selection};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::span::Span;
use distdb_protocol::ops::view::{Action, KeyAccess, Keys};

use crate::modes::causal::Causal;
use crate::node::Node;

impl Node {
    /// Returns the replication mode that serves a read of `key`. `key` may also be a prefix whose
    /// keys are all in one mode.
    pub(super) fn mode_to_read(&self, key: &str, read: Option<Read>) -> Result<Mode, Failure> {
        let mode = self.mode_of(key)?;
        if let (true, Some(raft_mode)) = (read != Some(Read::Stale), &self.raft_mode) {
            raft_mode.state().modes.check_read(key)?;
        }
        Ok(mode)
    }

    /// Returns the mode that serves a put of `key`. Fails if that mode can't guarantee `acks`.
    pub(super) fn mode_to_put(&self, key: &Key, acks: Acks) -> Result<Mode, Failure> {
        let mode = match self.mode_of(key.as_str())? {
            // A causal put must be refused while its key's replication mode is being changed. But
            // the put may wait in a queue, and a change may begin meanwhile. So causal mode checks
            // that later, when the put runs.
            Mode::Causal => Mode::Causal,
            Mode::Raft | Mode::Broadcast => self.mode_to_write(key)?,
        };
        self.check_acks(mode, acks).map(|()| mode)
    }

    /// Returns the mode that serves a write of `key`. Fails if the key is in causal or broadcast
    /// mode, and a change of its mode is pending.
    pub(crate) fn mode_to_write(&self, key: &Key) -> Result<Mode, Failure> {
        let mode = self.mode_of(key.as_str())?;
        if let Some(raft_mode) = &self.raft_mode {
            raft_mode.state().modes.check_open(key.as_str())?;
        }
        Ok(mode)
    }

    /// Returns the mode of the keys to delete. Fails if they span several modes, or if their mode
    /// can't guarantee `acks`.
    pub(super) fn mode_to_delete(
        &self,
        selection: &Selection,
        acks: Acks,
    ) -> Result<Mode, Failure> {
        let mode = match selection {
            Selection::Key(key) => self.mode_of(key.as_str()),
            Selection::Prefix(prefix) => self.mode_of_all(prefix),
        }?;
        self.check_acks(mode, acks).map(|()| mode)
    }

    /// Refuses `acks` that the mode can't guarantee.
    fn check_acks(&self, mode: Mode, acks: Acks) -> Result<(), Failure> {
        let message = match (mode, acks) {
            (Mode::Causal, _) | (_, Acks::Nodes(1)) | (Mode::Raft, Acks::Majority) => return Ok(()),
            (Mode::Raft, Acks::Nodes(nodes)) if nodes as usize <= self.majority() => return Ok(()),
            (Mode::Raft, Acks::Nodes(_) | Acks::All) => {
                "raft mode always waits for a majority, and supports no other `acks`"
            }
            (Mode::Broadcast, Acks::Nodes(_) | Acks::Majority | Acks::All) => {
                "broadcast mode does not acknowledge writes"
            }
        };
        let hint = "only causal mode supports any number of acks; see distdbctl mode set --help";
        Err(self.mode_mismatch(message, hint))
    }

    /// Builds the failure for a request that its key's replication mode does not support.
    ///
    /// `hint` should suggest a `distdbctl mode` command. If the cluster was created in broadcast
    /// mode, those commands don't work, so `hint` is replaced by `ONLY_BROADCAST_HINT`.
    fn mode_mismatch(&self, message: impl Into<String>, hint: &str) -> Failure {
        let failure = Failure::new(ErrorCode::ModeMismatch, message);
        if self.raft_mode.is_some() {
            return failure.with_hint(hint);
        }
        failure.with_hint(ONLY_BROADCAST_HINT).because(Reason::BroadcastCluster)
    }

    fn majority(&self) -> usize {
        self.raft_mode.as_ref().map_or(0, |raft_mode| raft_mode.raft().configuration().majority())
    }

    /// Returns the mode that serves an `incr` of `key`. Fails in broadcast mode, which has no
    /// counters.
    pub(super) fn mode_to_count(&self, key: &Key, acks: Acks) -> Result<Mode, Failure> {
        match self.mode_of(key.as_str())? {
            Mode::Raft => self.check_acks(Mode::Raft, acks).map(|()| Mode::Raft),
            Mode::Causal | Mode::Broadcast => self.mode_to_merge("incr", key),
        }
    }

    /// Checks that `key` is in causal mode, the only mode that supports the operation `op`.
    pub(super) fn mode_to_merge(&self, op: &str, key: &Key) -> Result<Mode, Failure> {
        self.check_joined()?;
        match self.mode_of(key.as_str())? {
            Mode::Causal => Ok(Mode::Causal),
            other @ (Mode::Broadcast | Mode::Raft) => {
                let other = other.as_str();
                let message = format!("{op} needs a key in causal mode; {key} is in {other} mode");
                Err(self.mode_mismatch(message, USE_CAUSAL_HINT))
            }
        }
    }

    /// Returns the replication mode that serves `op`, an operation on the keys with `prefix`. That
    /// is always `Mode::Causal`, because no other mode supports `op`. Fails if no key with `prefix`
    /// can be in causal mode.
    pub(super) fn mode_to_merge_all(&self, op: &str, prefix: &str) -> Result<Mode, Failure> {
        self.check_joined()?;
        self.mode_of(prefix)?;
        let has_some = self
            .raft_mode
            .as_ref()
            .is_some_and(|raft_mode| raft_mode.state().modes.may_have(prefix, Mode::Causal));
        if has_some {
            return Ok(Mode::Causal);
        }
        let message = format!("{op} needs causal mode, but no key with that prefix is in it");
        Err(self.mode_mismatch(message, USE_CAUSAL_HINT))
    }

    /// Chooses the replication mode that serves a `sync` request. Only causal mode supports a
    /// `prefix` or a `dry_run`. A plain `sync` goes to broadcast mode, except in a cluster that
    /// uses causal mode and not broadcast mode.
    pub(super) fn mode_to_sync(
        &self,
        prefix: Option<&str>,
        dry_run: bool,
    ) -> Result<Mode, Failure> {
        let is_whole = prefix.is_none() && !dry_run;
        if is_whole && (self.has_broadcast_keys() || !self.has_causal_keys()) {
            return Ok(Mode::Broadcast);
        }
        self.mode_to_merge_all("sync of a prefix", prefix.unwrap_or_default())
    }

    /// Checks that the keys of `request` are in raft mode, for operations that no other mode
    /// supports.
    pub(super) fn check_consensus(&self, request: &Request) -> Result<(), Failure> {
        // A read of a past revision may name a prefix whose keys are in several modes. It returns
        // only the keys in raft mode, because the other modes keep no history.
        let looks_back =
            matches!(request, Request::Diff(_) | Request::List(_) | Request::PrefixHistory(_));
        for selection in selections_needing_raft(request) {
            if let Selection::Prefix(prefix) = &selection
                && looks_back
                && self.has_raft_keys(prefix)?
            {
                continue;
            }
            let (mode, what): (_, &dyn Debug) = match &selection {
                Selection::Key(key) => (self.mode_of(key.as_str())?, key),
                Selection::Prefix(prefix) => (self.mode_of_all(prefix)?, prefix),
            };
            if mode != Mode::Raft {
                let mode = mode.as_str();
                let message =
                    format!("this operation needs keys in raft mode; {what:?} is in {mode} mode");
                let hint = "distdbctl mode list shows which prefixes are in which mode";
                return Err(self.mode_mismatch(message, hint));
            }
        }
        self.check_raft()
    }

    fn has_raft_keys(&self, prefix: &str) -> Result<bool, Failure> {
        self.mode_of(prefix)?;
        let modes = self.raft_mode.as_ref().map(|raft_mode| &raft_mode.state().modes);
        Ok(modes.is_some_and(|modes| modes.may_have(prefix, Mode::Raft)))
    }

    /// Returns this node's causal-mode replica, or fails with `not_ready` if it has none. For
    /// example, a cluster that was created in broadcast mode has no causal mode.
    pub(crate) fn require_causal(&self) -> Result<&Causal, Failure> {
        self.causal.as_ref().ok_or_else(|| {
            let message = format!("{} does not serve keys in causal mode", self.config.name);
            Failure::new(ErrorCode::NotReady, message)
        })
    }

    /// Fails if there may be keys in causal mode, and this node is not ready to serve them.
    pub(crate) fn check_causal(&self) -> Result<(), Failure> {
        if self.has_causal_keys() { self.require_causal()?.check_ready() } else { Ok(()) }
    }
}

/// The hint for an operation that needs causal mode, on a key in another mode.
const USE_CAUSAL_HINT: &str = "run distdbctl mode set PREFIX causal on an unused prefix; add \
                               --resolver set for sets, --resolver counter for counters";

/// The hint for an unsupported operation in a cluster that has only broadcast mode.
const ONLY_BROADCAST_HINT: &str = "this cluster was created in broadcast mode, and has no \
                                   other; for this operation, create a cluster without --mode \
                                   broadcast";

/// Refuses a request that must be applied at most once (`is_once`), unless `mode` is raft mode. The
/// other modes can't recognize a retried write.
pub(super) fn check_once(mode: Mode, is_once: bool) -> Result<Mode, Failure> {
    match mode {
        Mode::Broadcast | Mode::Causal if is_once => {
            let message =
                format!("`once` needs keys in raft mode; these are in {} mode", mode.as_str());
            Err(Failure::new(ErrorCode::ModeMismatch, message))
        }
        Mode::Broadcast | Mode::Causal | Mode::Raft => Ok(mode),
    }
}

/// Returns the keys and prefixes in `request` that must be in raft mode, or else the request is
/// refused.
///
/// Ranges are normally not returned, even if they scan just one key. A range may cover keys in
/// other modes, and simply skips those.
fn selections_needing_raft(request: &Request) -> Vec<Selection> {
    // A `txn` with a fencing token encodes its keys and prefixes as ranges. Convert these ranges
    // back. Otherwise a key outside raft mode would be silently skipped, although the same `txn`
    // without the token is refused.
    let is_fenced = matches!(request, Request::TransactFenced(txn) if txn.fence.is_some());
    let mut named = Vec::new();
    request.view().each(|KeyAccess { keys, action, .. }| {
        let is_named = match keys {
            Keys::One(_) | Keys::Prefix(_) => true,
            Keys::Span(span) if is_fenced => Span::from(span.cover()) == *span,
            Keys::Span(span) => span.key().is_some() && action != Action::Read,
        };
        named.extend(is_named.then(|| keys.cover()));
    });
    named
}

/// Refuses a value that exceeds the size limit of causal and broadcast mode. Raft mode has its own
/// limit, so its requests must not be checked here.
pub(super) fn check_value_length(request: &Request) -> Result<(), Failure> {
    if !request.has_long_value() {
        return Ok(());
    }
    let message = "value is too long; in causal and broadcast mode the limit is 1,048,576 bytes";
    Err(Failure::new(ErrorCode::TooLarge, message))
}

/// Refuses a binary key in causal or broadcast `mode`. Only raft mode supports binary keys.
pub(super) fn check_key_is_text(request: &Request, mode: Mode) -> Result<(), Failure> {
    let Some(key) = request.key().filter(|key| key.is_binary()) else { return Ok(()) };
    let message = format!("a binary key needs raft mode, not {} mode: {key:?}", mode.as_str());
    Err(Failure::new(ErrorCode::ModeMismatch, message))
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use distdb_protocol::identity::{ClusterId, NodeId};
    use distdb_protocol::ops::admin::Sync;
    use distdb_protocol::ops::keys::{Conflicts, Element, Incr, Put, Resolve};
    use distdb_protocol::ops::request::Call;
    use distdb_protocol::time::Time;
    use distdb_protocol::value::Value;

    use super::*;
    use crate::cluster::membership;
    use crate::config::{Config, Keeping};
    use crate::node::{Found, Identity, Record};
    use crate::step::{Answer, Effects, Input, Protocol, RequestId};
    use crate::storage::Save;

    /// Storage that ignores everything.
    pub(in crate::node) struct NullStorage;

    impl Save<Record> for NullStorage {
        fn save(&mut self, _: &[Record]) -> std::io::Result<()> {
            Ok(())
        }
    }

    /// Creates the only node of a cluster that was bootstrapped in `mode`.
    pub(in crate::node) fn founder(mode: Mode) -> Node {
        let name = || "n1".parse().expect("a name");
        let config = Config {
            node: NodeId(1),
            key: Default::default(),
            name: name(),
            address: "n1:1".to_owned(),
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            mode,
            seating: crate::config::Seating::ALL,
            snapshot_every: 100,
            log_kept_bytes: 0,
            causal_log_bytes: 1_000_000,
            keeping: Keeping::default(),
            seed: 1,
            is_traced: false,
            policy: Default::default(),
        };
        let broadcast = membership::Record::bootstrap(NodeId(1), name(), ClusterId(1));
        let identity = Some(Identity { broadcast, mode, founder: true });
        Node::recover(config, Found { identity, ..Found::default() }).expect("nothing contradicts")
    }

    /// Sends `request` to `node`, and returns the error code of its refusal.
    fn refused(node: &mut Node, request: Request) -> ErrorCode {
        let mut effects = Effects::default();
        let id = RequestId { connection: 1, sequence: 1 };
        let input = Input::Request { id, call: Call::new(request).into() };
        node.step(Time::default(), input, &mut effects);
        let outbox = effects.commit(&mut NullStorage).expect("nothing can fail");
        match outbox.answers.as_slice() {
            [(_, Answer::Reply(_, Err(failure)))] => failure.code,
            other => panic!("{other:?}"),
        }
    }

    fn key() -> Key {
        Key::try_from("k").expect("a key")
    }

    fn put(acks: Acks) -> Request {
        Request::Put(Put { acks, ..Put::new(key(), Value::default()) })
    }

    #[test]
    fn what_takes_a_consensus_is_refused_where_there_is_none() {
        for mode in [Mode::Broadcast, Mode::Causal] {
            for line in [
                r#"{"op":"txn","if":[{"key":"k","target":"mod","is":"=","to":0}],"then":[]}"#,
                r#"{"op":"txn","then":[{"op":"delete","prefix":"k"}]}"#,
                r#"{"op":"put","key":"k","value":"v","if_absent":true}"#,
                r#"{"op":"put","key":"k","value":"v","ttl_ms":1000}"#,
                r#"{"op":"delete","key":"k","if_revision":1}"#,
                r#"{"op":"get","key":"k","revision":1}"#,
                r#"{"op":"lock","name":"k","lease":"1"}"#,
            ] {
                let call = Call::parse(line.as_bytes()).expect(line);
                let code = refused(&mut founder(mode), call.request);
                assert_eq!(code, ErrorCode::ModeMismatch, "{mode:?}: {line}");
            }
        }
    }

    #[test]
    fn what_causal_mode_alone_can_do_is_refused_by_the_others() {
        let element = || Element::new(key(), Value::default());
        for mode in [Mode::Broadcast, Mode::Raft] {
            let mut node = founder(mode);
            for request in [
                Request::Add(element()),
                Request::Remove(element()),
                Request::Resolve(Resolve::new(key(), Value::default())),
                Request::Conflicts(Conflicts::new()),
                Request::Sync(Sync { prefix: Some("k".into()), dry_run: false }),
            ] {
                let context = format!("{mode:?}: {request:?}");
                assert_eq!(refused(&mut node, request), ErrorCode::ModeMismatch, "{context}");
            }
        }
    }

    /// Broadcast mode refuses `incr`, because only raft mode and causal mode have counters.
    #[test]
    fn a_counter_takes_a_mode_that_can_count() {
        let incr = Request::Incr(Incr::new(key()));
        let code = refused(&mut founder(Mode::Broadcast), incr);
        assert_eq!(code, ErrorCode::ModeMismatch);
    }

    /// A write is refused if its mode can't guarantee the requested `acks`. Otherwise the reply
    /// would suggest more copies than exist (S10 in `spec/PROPERTIES.md`).
    #[test]
    fn acks_that_a_mode_can_not_keep_are_refused() {
        for (mode, acks) in [
            (Mode::Broadcast, Acks::Nodes(2)),
            (Mode::Broadcast, Acks::Majority),
            (Mode::Raft, Acks::Nodes(2)),
            (Mode::Raft, Acks::All),
        ] {
            let code = refused(&mut founder(mode), put(acks));
            assert_eq!(code, ErrorCode::ModeMismatch, "{mode:?}: {acks}");
        }
    }
}
