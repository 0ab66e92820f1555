//! Routes each request to its mode, and answers the requests that need no mode.

use distdb_protocol::access::ends_in_name;
use distdb_protocol::modes::{Mode, Rule};
use distdb_protocol::ops::admin::Cancel;
use distdb_protocol::ops::failure::{ErrorCode, Failure, Reason};
use distdb_protocol::ops::keys::{Element, Range, Resolve, Selection};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request, unknown};
use distdb_protocol::ops::served::NodeLocalRequest;
use distdb_protocol::time::Time;

use crate::modes::causal::Causal;
use crate::modes::raft::{self, RaftMode};
use crate::node::unsupported_in_mode::{check_key_is_text, check_once, check_value_length};
use crate::node::{HostFacts, Node};
use crate::step::held_effects::DurabilityRequirement;
use crate::step::{Answer, Effects, Input, ReplyFacts, RequestId};

impl Node {
    pub(super) fn on_request(
        &mut self,
        now: Time,
        id: RequestId,
        mut call: Box<Call>,
        effects: &mut Effects<Self>,
    ) {
        self.omissions.track(id, &call);
        let permitted = self.permit(&mut call);
        let permitted = permitted.and_then(|()| self.check_finalize(&call.request));
        if let Err(failure) = permitted.and_then(|()| self.check_removal(now, &call.request)) {
            return effects.answer(id, Answer::Reply(self.header(), Err(failure)));
        }
        self.track_read(id, &call);
        if let Request::MemberUrls(urls) = &mut call.request {
            urls.member = Some(self.config.node);
        }
        if let Some(target) = self.route(&call.request) {
            return self.dispatch_to_mode(now, id, call, target, effects);
        }
        let needs = required_durability(&call.request);
        if let Some(outcome) = self.answer_locally(now, id, *call, effects) {
            let answer = Answer::Reply(self.header(), outcome);
            effects.needing(needs, |effects| effects.answer(id, answer));
        }
    }

    /// Returns the replication mode (raft, causal or broadcast) that serves `request`, or the
    /// reason why none can. Returns `None` if the node or the daemon answers the request without a
    /// mode; see [`distdb_protocol::ops::served`].
    fn route(&self, request: &Request) -> Option<Result<Mode, Failure>> {
        use Request as R;
        let has_log = self.raft_mode.is_some();
        let lacks_log = !has_log && self.cluster().is_some();
        let by_consensus = |node: &Self| node.check_consensus(request).map(|()| Mode::Raft);
        Some(match request {
            _ if request.takes_consensus() => by_consensus(self),
            R::Txn(_) | R::Compact(_) | R::History(_) | R::Diff(_) => by_consensus(self),
            R::Transact(_) | R::DeleteRange(_) | R::Scan(_) | R::PrefixHistory(_) => {
                by_consensus(self)
            }
            R::MemberUrls(_) | R::PutMany(_) | R::TransactFenced(_) => by_consensus(self),
            R::QueuePush(_) | R::QueueTake(_) | R::QueueFinish(_) => by_consensus(self),
            R::LeaseGrant(_) | R::LeaseRevoke(_) | R::LeaseKeepAlive(_) => by_consensus(self),
            R::LeaseGrantUnlogged(_) | R::LeaseKeepAliveUnlogged(_) => by_consensus(self),
            R::LeaseShow(_) | R::LeaseList(_) | R::Leader(_) => by_consensus(self),
            R::Lock(_) | R::Elect(_) | R::Unlock(_) | R::Resign(_) => by_consensus(self),
            R::AgentInvite(_) | R::AgentRevoke(_) | R::Agents(_) => by_consensus(self),
            R::OfEtcdUser(_) if request.is_watch() => return None,
            R::OfEtcdUser(_) | R::EtcdAuth(_) | R::EtcdAuthChange(_) => by_consensus(self),
            R::Put(put) => self.mode_to_put(&put.key, put.acks),
            R::Get(get) => self.mode_to_read(get.key.as_str(), get.read),
            R::Delete(delete) => self.mode_to_delete(&delete.selection, delete.acks),
            R::Incr(incr) => self.mode_to_count(&incr.key, incr.acks),
            R::Add(Element { key, .. })
            | R::Remove(Element { key, .. })
            | R::Resolve(Resolve { key, .. }) => self.mode_to_merge(request.name(), key),
            R::Conflicts(conflicts) => self.mode_to_merge_all("conflicts", &conflicts.prefix),
            R::List(range) => self.mode_to_list(range),
            R::Sync(sync) => self.mode_to_sync(sync.prefix.as_deref(), sync.dry_run),
            R::ModeSet(set) => self.check_mode_set(&set.prefix, set.rule).map(|()| Mode::Raft),
            // A cluster without a Raft log spreads its members and its version by gossip, so
            // broadcast mode serves these requests.
            R::MemberRemove(_) | R::UpgradeFinalize if lacks_log => Ok(Mode::Broadcast),
            R::MemberRotateKey(_) => self.check_joined().map(|()| Mode::Broadcast),
            R::MemberInvite(_) | R::MemberWithdraw(_) | R::Invitations | R::Secrets(_) => {
                (!lacks_log).then(|| self.check_joined().map(|()| Mode::Raft))?
            }
            R::Backup(_) | R::BackupDone => has_log.then_some(Ok(Mode::Raft))?,
            R::MemberRemove(_)
            | R::MemberSeats(_)
            | R::UpgradeFinalize
            | R::MemberPromote(_)
            | R::TransferLeader(_)
            | R::MemberPrune(_)
            | R::MemberSwap(_)
            | R::LeaderZone(_)
            | R::AccessAllow(_)
            | R::AccessRemove(_)
            | R::AccessList
            | R::Modes => self.check_raft().map(|()| Mode::Raft),
            // The node answers these requests itself.
            R::Hello | R::Status | R::Members | R::Live | R::Ready | R::Health => return None,
            R::Explain(_) | R::AccessCheck(_) | R::Wait(_) | R::Cancel(_) => return None,
            R::Watch(_) | R::WatchRange(_) | R::Progress(_) => return None,
            // The daemon answers these requests.
            R::Init(_) => return None,
            R::Metrics | R::Fault(_) | R::Trace(_) | R::Inspect(_) | R::BackupMore(_) => {
                return None;
            }
        })
    }

    fn dispatch_to_mode(
        &mut self,
        now: Time,
        id: RequestId,
        call: Box<Call>,
        target: Result<Mode, Failure>,
        effects: &mut Effects<Self>,
    ) {
        let target = target.and_then(|mode| check_once(mode, call.once.is_some()));
        // In causal and broadcast mode, refuse a request that needs a newer cluster version. In
        // raft mode that check is left to the leader, because this node's copy of the version may
        // be outdated.
        let target = target.and_then(|mode| match mode {
            Mode::Raft => Ok(mode),
            Mode::Broadcast | Mode::Causal => {
                check_key_is_text(&call.request, mode)?;
                self.check_version(&call.request)?;
                self.check_budgets(&call, mode).map(|()| mode)
            }
        });
        match target {
            Ok(Mode::Broadcast) => self.step_broadcast(now, Input::Request { id, call }, effects),
            Ok(Mode::Raft) if self.needs_contribution(&call.request) => {
                self.with_raft_mode(effects, |raft_mode, inner| {
                    raft_mode.request_partial_reply(now, id, call, inner);
                });
            }
            Ok(Mode::Raft) => self.step_raft_mode(now, Input::Request { id, call }, effects),
            Ok(Mode::Causal) => self.step_causal(now, Input::Request { id, call }, effects),
            Err(failure) => effects.answer(id, Answer::Reply(self.header(), Err(failure))),
        }
    }

    fn check_version(&self, request: &Request) -> Result<(), Failure> {
        check_value_length(request)?;
        request.check_version(self.cluster_version())
    }

    /// Returns the replication mode that serves a `list` request. If the range may hold keys of
    /// several modes, raft mode lists its keys first, and the other modes' keys are then added to
    /// the reply.
    fn mode_to_list(&self, range: &Range) -> Result<Mode, Failure> {
        if self.may_span_modes(range) {
            return Ok(Mode::Raft);
        }
        self.mode_of(&range.prefix).and_then(|_| self.mode_to_read(&range.prefix, range.read))
    }

    /// Returns the mode that would execute the write `request`. For a write that would be refused,
    /// the result may be any mode.
    pub fn mode_of_write(&self, request: &Request) -> Mode {
        let mode = match request.selections().first() {
            _ if request.takes_consensus() => return Mode::Raft,
            Some(Selection::Key(key)) => self.mode_of(key.as_str()),
            Some(Selection::Prefix(prefix)) => self.mode_of(prefix),
            None => return Mode::Raft,
        };
        mode.unwrap_or(Mode::Raft)
    }

    /// Returns the mode of `key`. Fails while this node does not know the mode table.
    pub(super) fn mode_of(&self, key: &str) -> Result<Mode, Failure> {
        match &self.raft_mode {
            None => Ok(Mode::Broadcast),
            Some(raft_mode) if raft_mode.knows_modes() => Ok(raft_mode.mode_of(key)),
            Some(raft_mode) => Err(raft_mode.no_state()),
        }
    }

    /// Returns the mode of all keys with `prefix`. Fails if they may be in several modes.
    pub(super) fn mode_of_all(&self, prefix: &str) -> Result<Mode, Failure> {
        let mode = self.mode_of(prefix)?;
        let is_uniform = |raft_mode: &RaftMode| raft_mode.state().modes.is_uniform(prefix);
        if self.raft_mode.as_ref().is_none_or(is_uniform) {
            return Ok(mode);
        }
        let message = format!("keys with the prefix {prefix:?} span several modes");
        Err(Failure::new(ErrorCode::ModeMismatch, message)
            .with_hint("use one of the prefixes in distdbctl mode list"))
    }

    /// Fails if this node does not run Raft, because it has not joined a cluster yet or because its
    /// cluster was created in broadcast mode.
    pub(super) fn check_raft(&self) -> Result<(), Failure> {
        if self.raft_mode.is_some() {
            return Ok(());
        }
        self.check_joined()?;
        let message = "this cluster was created in broadcast mode, so it has no log and no leader";
        Err(Failure::new(ErrorCode::ModeMismatch, message).because(Reason::BroadcastCluster).with_hint(
            "create a cluster with --mode raft (the default), and set broadcast mode per prefix",
        ))
    }

    /// Fails with `not_ready` until the node has joined or created a cluster.
    pub(super) fn check_joined(&self) -> Result<(), Failure> {
        if self.cluster().is_some() {
            return Ok(());
        }
        let why = self.membership.wait_reason().map(|why| format!(": {why}")).unwrap_or_default();
        let message = format!("{} has not joined a cluster yet{why}", self.config.name);
        Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(100))
    }

    /// Checks whether a `mode set` request may switch `prefix` to the replication mode in `rule`.
    ///
    /// The switch must not affect existing keys, which would become invisible. In causal and
    /// broadcast mode, any member may hold keys that the others lack. So all members must be
    /// connected: each will have to confirm, through the Raft log, that it has no affected keys.
    /// Keys in raft mode are not checked here; raft mode does that itself.
    fn check_mode_set(&self, prefix: &str, rule: Rule) -> Result<(), Failure> {
        self.check_raft()?;
        if prefix.is_empty() {
            let message = "the mode of the empty prefix is fixed when the cluster is created";
            return Err(Failure::bad_request(message));
        }
        self.mode_of(prefix)?;
        let Some(raft_mode) = &self.raft_mode else { return Ok(()) };
        let modes = &raft_mode.state().modes;
        if ends_in_name(prefix) && !modes.rows().contains_key(prefix) {
            let message = format!("the prefix {prefix:?} also matches keys such as {prefix}-2/key");
            let hint = format!("write {prefix}/ for the folder, or end it in another separator");
            return Err(Failure::bad_request(message).with_hint(hint));
        }
        if !modes.needs_consent(prefix, rule) {
            return Ok(());
        }
        if self.has_local_keys(prefix) {
            return Err(raft::has_keys(self.config.name.as_str()));
        }
        let is_away = |member| member != self.config.node && !self.is_connected(member);
        let away =
            raft_mode.raft().configuration().members().filter(|(member, _)| is_away(*member));
        let away: Vec<_> = away.map(|(_, member)| member.name.to_string()).collect();
        if away.is_empty() { Ok(()) } else { Err(raft::awaits(prefix, &away)) }
    }

    /// Returns whether changing the replication mode of `prefix` would affect any key that this
    /// node holds in causal or broadcast mode.
    fn has_local_keys(&self, prefix: &str) -> bool {
        let Some(modes) = self.raft_mode.as_ref().map(|raft_mode| &raft_mode.state().modes) else {
            return false;
        };
        let broadcast = self.broadcast.store();
        modes.has_key_in_row(prefix, |from| {
            broadcast.range(prefix, Some(from)).next().map(|entry| entry.0)
        }) || self.causal.as_ref().is_some_and(|causal| {
            modes.has_key_in_row(prefix, |from| causal.keys(prefix, from).next())
        })
    }

    /// Answers a pending change of a prefix's replication mode, by reporting whether this node has
    /// keys under that prefix. Does nothing if no change awaits this node's answer.
    ///
    /// The change would make such keys invisible. Every member must answer, because in causal or
    /// broadcast mode it may hold keys that no other node knows.
    pub(super) fn answer_mode_change(&mut self, effects: &mut Effects<Self>) {
        let change = self.raft_mode.as_ref().and_then(RaftMode::change_to_answer);
        let Some((index, prefix)) = change.map(|change| (change.index, &change.prefix)) else {
            return;
        };
        let has_keys = self.has_local_keys(prefix);
        // Report "no keys" only once that is true on the disk too. Otherwise a crash could bring
        // back keys that were just deleted. So remember the log position at which the prefix was
        // first found empty, and return early until that position is durable.
        let (position, durable) = self.causal.as_ref().map_or((0, 0), Causal::positions);
        let emptied = self.empty_mode_change.filter(|(change, _)| *change == index);
        self.empty_mode_change = (!has_keys).then(|| emptied.unwrap_or((index, position)));
        if self.empty_mode_change.is_some_and(|(_, position)| position > durable) {
            return;
        }
        self.with_raft_mode(effects, |raft_mode, inner| {
            raft_mode.tell_holds(index, has_keys, inner);
        });
    }

    /// Answers a request that the node handles itself, without raft, causal or broadcast mode.
    /// Returns `None` if the answer is sent separately, as for a `wait` or a reply that the daemon
    /// builds.
    fn answer_locally(
        &mut self,
        now: Time,
        id: RequestId,
        mut call: Call,
        effects: &mut Effects<Self>,
    ) -> Option<Result<Reply, Failure>> {
        let etcd_watch = match self.authorize_watch(&mut call.request) {
            Ok(watch) => watch,
            Err(failure) => return Some(Err(failure)),
        };
        let outcome = self.execute_locally(now, id, call, effects);
        if let (Some(watch), Some(Ok(Reply::Watch(_)))) = (etcd_watch, &outcome) {
            self.etcd_watches.track(id, watch);
        }
        outcome
    }

    fn execute_locally(
        &mut self,
        now: Time,
        id: RequestId,
        call: Call,
        effects: &mut Effects<Self>,
    ) -> Option<Result<Reply, Failure>> {
        if let Err(failure) = self.check_version(&call.request) {
            return Some(Err(failure));
        }
        let name = call.request.name();
        let Some(op) = NodeLocalRequest::of(call.request) else { return Some(Err(unknown(name))) };
        Some(match op {
            NodeLocalRequest::Hello => Ok(Reply::Hello(Box::new(self.greet(false, None)))),
            NodeLocalRequest::MemberInvite(invite) => Err(self
                .invite(now, &invite, effects)
                .map(|facts| self.delegate(id, facts))
                .err()?),
            NodeLocalRequest::MemberWithdraw(withdraw) => self.withdraw(withdraw, effects),
            NodeLocalRequest::Secrets(args) => self.change_secrets(now, &args, effects),
            NodeLocalRequest::Invitations => Ok(self.open_invitations(now)),
            NodeLocalRequest::AccessCheck(inquiry) => self.answer_access_check(&inquiry),
            NodeLocalRequest::Backup(args) => {
                self.delegate(id, ReplyFacts::BackupAllowed(args));
                return None;
            }
            NodeLocalRequest::BackupDone => self.check_joined().map(|()| self.record_backup(now)),
            NodeLocalRequest::Live => Ok(self.live(now)),
            NodeLocalRequest::Cancel(Cancel { target }) => {
                Ok(self.cancel(now, id.connection, &target, effects))
            }
            NodeLocalRequest::Watch(watch) => self.watch(now, id, call.id, watch, None, false),
            NodeLocalRequest::WatchRange(args) => self.watch_range(now, id, call.id, args),
            NodeLocalRequest::Progress(args) => self.progress(now, id.connection, &args),
            NodeLocalRequest::Wait(condition) => {
                return self.wait(now, id, call.id, condition, call.timeout, effects);
            }
            NodeLocalRequest::Status => Ok(Reply::Status(Box::new(self.status(now)))),
            NodeLocalRequest::Members => Ok(self.member_list()),
            NodeLocalRequest::Ready => Ok(Reply::Check(self.ready(now, &HostFacts::default()))),
            NodeLocalRequest::Health => {
                Ok(Reply::Health(self.health_with(now, &HostFacts::default())))
            }
            NodeLocalRequest::Explain(args) => {
                Ok(Reply::Explain(Box::new(self.explain(now, &args, HostFacts::default()))))
            }
        })
    }
}

/// Returns which state must be on the disk before the node answers `request`. Status reports and
/// health checks wait for nothing, so that they work while the disk hangs.
///
/// Only for requests that the node answers itself, without passing them to a replication mode.
fn required_durability(request: &Request) -> DurabilityRequirement {
    let is_report = matches!(request, Request::Status | Request::Members | Request::Explain(_));
    let is_check = matches!(request, Request::Ready | Request::Health | Request::Live);
    if is_report || is_check || matches!(request, Request::Hello | Request::Progress(_)) {
        DurabilityRequirement::Nothing
    } else {
        DurabilityRequirement::Visible
    }
}
