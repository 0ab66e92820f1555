//! Enforces the access rules that this node has applied.
//!
//! Every request is checked when it arrives. A read may wait or run for a long time, so it is
//! checked again each time it is answered. A watch is also checked whenever the rules change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use distdb_protocol::access::{
    AGENT_USERS_VERSION, AccessRule, Coverage, Right, Rules, User, Visible,
};
use distdb_protocol::modes::Mode;
use distdb_protocol::ops::access::{Inquiry, Verdict};
use distdb_protocol::ops::admin::Purpose;
use distdb_protocol::ops::cluster::{Explain, Fact};
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::needs::{Limited, Need};
use distdb_protocol::ops::reply::{Lease, Reply};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::watching::{Events, WatchEvent, WatchLine};
use distdb_protocol::time::Time;
use distdb_store::kv::outcome::{Distrust, Refused};

use crate::consensus::Raft;
use crate::modes::raft::{RaftMode, refused};
use crate::node::{HostFacts, Node};
use crate::step::{Answer, Delegated, Effects, RequestId};

/// Tracks the unanswered reads and open watches of unprivileged users, so that their answers can be
/// checked against the access rules that apply when they are sent.
#[derive(Debug, Default)]
pub(super) struct OpenReadAccessTracker {
    open: BTreeMap<RequestId, AccessCheckedRead>,
    /// The access rules against which the open reads were last checked.
    checked_rules: Arc<Rules>,
    /// The reads that have finished or were abandoned, and await removal from `open`. Answers to
    /// them may still be queued, and need their entry in `open` to be checked against the access
    /// rules. So they are removed only after that check.
    ended: Vec<RequestId>,
}

#[derive(Debug)]
struct AccessCheckedRead {
    user: Arc<User>,
    request: Request,
    /// The cached result of [`Self::check_access`]. It is reset when the access rules change.
    verdict: Option<Result<Option<Visible>, Failure>>,
    /// For a watch: the replication modes in which the last message had `more` set, so that the
    /// client awaits the rest of a batch. The batch's final message must then be sent even if the
    /// access rules hide all its events.
    unfinished: BTreeSet<Option<Mode>>,
}

/// Caches batches of watch events after the access rules have filtered them. Many watches can share
/// one batch, and a filtered copy for each could take unbounded memory. The cache lives for one
/// pass over the outgoing answers.
///
/// The key is `(address of the batch, visible prefixes)`. The value is
/// `(original batch, filtered batch)`; holding the original keeps its address from being reused.
#[derive(Default)]
struct VisibleEventCache(BTreeMap<(*const WatchEvent, Visible), (Events, Option<Events>)>);

impl VisibleEventCache {
    /// Returns those of `events` whose keys are `visible`, or `None` if no event is hidden.
    fn visible_part(&mut self, events: &Events, visible: &Visible) -> Option<Events> {
        visible.first()?;
        let (_, part) = self.0.entry((events.as_ptr(), visible.clone())).or_insert_with(|| {
            let is_shown = |event: &WatchEvent| visible.shows(event.key.as_str());
            let part = || events.complete().filter(|change| is_shown(&change.event)).collect();
            (events.clone(), (!events.iter().all(is_shown)).then(part))
        });
        part.clone()
    }
}

impl OpenReadAccessTracker {
    pub(super) fn forget(&mut self, request: RequestId) {
        self.ended.extend(self.open.contains_key(&request).then_some(request));
    }
}

impl Node {
    /// Makes a user on an agent act under its role's name, until the cluster reaches the version
    /// whose members all tell these users apart. Call this before anything else looks at the user.
    pub fn settle_user(&self, call: &mut Call) {
        let version = self.raft().map_or(0, Raft::applied_version);
        if version < AGENT_USERS_VERSION
            && let Some(user) =
                call.user.as_mut().filter(|user| user.is_role() && user.names.len() > 1)
        {
            *user = Arc::new(user.named_by_role());
        }
    }

    /// Checks that the access rules allow `call`, and restricts it to the keys that its user may
    /// see.
    ///
    /// # Errors
    ///
    /// Fails with `denied`, or with `not_ready` while this node does not know the current rules.
    pub fn permit(&self, call: &mut Call) -> Result<(), Failure> {
        let Some(user) = call.user.as_deref().filter(|user| !user.is_privileged) else {
            return Ok(());
        };
        if self.cluster().is_none() && matches!(call.request, Request::Init(_)) {
            let message = "only root and the daemon's user can create a cluster";
            return Err(Failure::new(ErrorCode::Denied, message));
        }
        if user.is_role() && call.request.need() == Need::Urls {
            return Err(Failure::new(ErrorCode::Denied, "only members have client URLs"));
        }
        let known = self.check_joined().and_then(|()| self.mode_of(""));
        // Refuse the request if this node has not yet learned the access rules (`known` is an
        // error). Requests that need no permission are exempt. So is `wait`, whose answer is
        // checked against the rules when it is sent.
        let is_exempt =
            call.request.need() == Need::Nothing || matches!(call.request, Request::Wait(_));
        if !is_exempt || !call.needs.is_empty() {
            known?;
        }
        let rules = self.raft_mode.as_ref().map(|raft_mode| &*raft_mode.state().rules);
        if let Some(rules) = rules.filter(|rules| rules.limit(user)) {
            let limited = Limited { rules, user };
            limited.check_needs(&call.needs)?;
            let visible = limited.check(&call.request)?;
            call.request.show_only(visible);
            self.check_lease_contents(limited, call.request.unwrapped())?;
            // The cluster stores request ids (`tag`) and idempotency keys (`once`) to detect
            // retries. A user without any write permission must not be able to fill that storage.
            // So ignore such a user's request id, and refuse an idempotency key.
            if call.request.need() == Need::Parts && rules.giving(user, Right::Write).count() == 0 {
                call.tag = None;
                if call.once.is_some() {
                    return Err(limited.lacks_any("write, which `once` requires"));
                }
            }
        }
        self.check_rules_are_current(&call.request)
    }

    /// Checks that the user has access to a lease's keys or locks, if `request` shows or renews
    /// that lease.
    ///
    /// A lease that belongs to another user passes this check, and is refused later. A read is
    /// refused when its reply is filtered, and a change when its log entry is applied.
    fn check_lease_contents(&self, limited: Limited<'_>, request: &Request) -> Result<(), Failure> {
        let Limited { rules, user } = limited;
        let own = |id| {
            let lease = self.raft_mode.as_ref()?.state().leases.get(id)?;
            user.actor.may_use_lease_of(lease.owner.as_ref()?.user()).then_some(lease)
        };
        // The user needs access to every key of the lease, not only to those on the requested page.
        // Otherwise the user could try many page starts, and infer the names of forbidden keys from
        // which requests are denied.
        if let Request::LeaseShow(show) = request
            && let Some(lease) = own(show.lease)
        {
            return limited.knows(lease.keys.iter());
        }
        // A user who has lost access to keys or locks must not keep them alive through a lease. So
        // a renewal needs permission for at least one attached key or lock. An empty lease can
        // always be renewed.
        if let Request::LeaseKeepAlive(keep_alive) | Request::LeaseKeepAliveUnlogged(keep_alive) =
            request
            && let Some(lease) = own(keep_alive.lease)
            && !(lease.keys.is_empty() && lease.locks.is_empty())
            && !rules.giving(user, Right::Write).any(|scope| lease.has_key_in(scope))
            && !rules.giving(user, Right::Lock).any(|scope| lease.has_claim_in(scope))
        {
            let what = "write or lock for anything that the lease holds";
            return Err(limited.lacks_any(what));
        }
        Ok(())
    }

    /// Returns the answer to an `explain` request if the access rules deny its user the read or
    /// write that it asks about. Returns `None` for any other call.
    pub fn explain_denial(&self, now: Time, call: &Call, host: HostFacts) -> Option<Explain> {
        let Request::Explain(args) = &call.request else { return None };
        let key = args.key.as_ref()?;
        let user = call.user.as_deref()?;
        let rules =
            Some(&*self.raft_mode.as_ref()?.state().rules).filter(|rules| rules.limit(user))?;
        let asked = [(Purpose::Read, Right::Read), (Purpose::Write, Right::Write)].into_iter();
        let asked =
            asked.filter(|(purpose, _)| args.purpose.is_none_or(|wanted| wanted == *purpose));
        let denied = asked.filter(|(_, right)| !rules.give(user, *right, key.as_str()));
        let denied = Vec::from_iter(denied.map(|(_, right)| (right, key.as_str())));
        let rights = denied.iter().map(|(right, _)| right.to_string());
        let what = rights.reduce(|first, second| format!("{first} and {second}"))?;
        let Failure { message, hint, .. } = Limited { rules, user }.lacks(&what, denied);
        let verdict = format!("access to {key} is denied: {message}");
        let mut facts = self.explain(now, args, host).facts;
        facts.insert(0, Fact { what: "access".to_owned(), is: message, ok: false });
        Some(Explain { ok: false, verdict, facts, next: hint.map(String::from) })
    }

    /// Returns whether this node's current state would allow the request of an etcd user. The audit
    /// log uses this prediction; it does not decide whether the request is executed.
    pub fn would_authorize(&self, request: &Request) -> bool {
        let state = self.raft_mode.as_ref().map(RaftMode::state);
        state.is_none_or(|state| state.authorize(request.etcd_user(), request.unwrapped()).is_ok())
    }

    /// Returns `true` if the etcd user `user` exists, and `hash` is not the hash of its password.
    /// Returns `false` if this node does not know the user, or if authentication is disabled.
    pub fn is_wrong_password(&self, user: &str, hash: &str) -> bool {
        self.raft_mode
            .as_ref()
            .is_some_and(|raft_mode| raft_mode.state().accounts.is_wrong_password(user, hash))
    }

    /// Refuses a write while this node can't apply committed log entries. Its copy of the access
    /// rules may then be outdated, and allow what has been revoked.
    ///
    /// Exception: without a leader, writes in causal and broadcast mode are allowed. Those modes
    /// must stay writable without a quorum, even though no node can be sure of the rules then.
    fn check_rules_are_current(&self, request: &Request) -> Result<(), Failure> {
        let Some(raft_mode) = &self.raft_mode else { return Ok(()) };
        let Err(failure) = raft_mode.check_applying() else { return Ok(()) };
        let is_local = raft_mode.raft().leader().is_none();
        let is_refused =
            request.may_change() && (!is_local || self.mode_of_write(request) == Mode::Raft);
        if is_refused { Err(failure) } else { Ok(()) }
    }

    /// Tracks a read of an unprivileged user, so that its answers are checked against the access
    /// rules. Writes are not tracked: a write may have taken effect, so its answer must never
    /// become a denial.
    pub(super) fn track_read(&mut self, id: RequestId, Call { user, request, .. }: &Call) {
        if let Some(user) = user.as_ref().filter(|user| !user.is_privileged)
            && !request.may_change()
            && request.need() != Need::Nothing
            && !matches!(request, Request::Wait(Condition::Stopping))
        {
            let user = Arc::clone(user);
            let request = request.clone();
            self.open_reads.open.insert(
                id,
                AccessCheckedRead { user, request, verdict: None, unfinished: BTreeSet::new() },
            );
        }
    }

    /// Removes from the outgoing answers in `effects` whatever their users may not see. If the
    /// access rules have changed, also ends the watches that the new rules deny.
    pub(super) fn filter_answers(&mut self, effects: &mut Effects<Self>) {
        if self.open_reads.open.is_empty() {
            return;
        }
        let rules = self
            .raft_mode
            .as_ref()
            .map_or(&self.open_reads.checked_rules, |raft_mode| &raft_mode.state().rules)
            .clone();
        if !Arc::ptr_eq(&rules, &self.open_reads.checked_rules) {
            self.open_reads.checked_rules = Arc::clone(&rules);
            for read in self.open_reads.open.values_mut() {
                read.verdict = None;
            }
            let denied = self
                .open_reads
                .open
                .iter_mut()
                .filter_map(|(id, read)| Some((*id, read.check_access(&rules).err()?)));
            for (watch, failure) in denied.collect::<Vec<_>>() {
                self.end_watch(watch, Some(failure), effects);
            }
        }
        let OpenReadAccessTracker { open, ended, .. } = &mut self.open_reads;
        self.delegated.retain(|(needs, Delegated { request, header, .. })| {
            let verdict = open.remove(request).map(|mut read| read.check_access(&rules));
            let Some(Err(failure)) = verdict else { return true };
            let denial = Answer::Reply(header.clone(), Err(failure));
            effects.needing(*needs, |effects| effects.answer(*request, denial));
            false
        });
        let mut parts = VisibleEventCache::default();
        effects.retain_answers(|id, answer| {
            let Some(read) = open.get_mut(&id) else { return true };
            ended.extend(answer.is_last().then_some(id));
            read.filter_answer(&rules, &mut parts, answer)
        });
        for id in ended.drain(..) {
            drop(open.remove(&id));
        }
    }

    pub(super) fn answer_access_check(&self, inquiry: &Inquiry) -> Result<Reply, Failure> {
        self.check_raft().and_then(|()| self.mode_of(""))?;
        let Inquiry { who, right, key, subject } = inquiry;
        let (Some(user), Some(raft_mode)) = (subject, &self.raft_mode) else {
            return Err(Failure::bad_request(format!("{who} can't be looked up on this machine")));
        };
        let rules = &raft_mode.state().rules;
        let giving = rules.giving(user, *right).filter(|scope| scope.has(key));
        let closest = giving.max_by_key(|scope| scope.prefix.len()).filter(|_| !user.is_privileged);
        let rule = closest.and_then(|scope| {
            let is_folder = |row: &AccessRule| row.covers == Some(Coverage::Folder);
            rules.rows().find(|row| {
                (&*row.who, &*row.prefix, is_folder(row))
                    == (scope.who, scope.written(), scope.key.is_some())
            })
        });
        let reason = match &rule {
            Some(rule) => {
                let rights: Vec<_> = rule.rights.iter().map(Right::to_string).collect();
                format!("allowed by the rule: {} {} {}", rule.who, rights.join(","), rule.prefix)
                    .trim_end()
                    .to_owned()
            }
            None if user.is_privileged => format!("allowed: {who} is always an administrator"),
            None if !rules.limit(user) && !rules.is_empty() => {
                "allowed: there are only rules for roles".to_owned()
            }
            None if !rules.limit(user) => "allowed: there are no rules".to_owned(),
            None => format!("denied: no rule gives {who} the right {right} for {key:?}"),
        };
        Ok(Reply::Verdict(Verdict { allowed: rule.is_some() || !rules.limit(user), rule, reason }))
    }
}

impl AccessCheckedRead {
    /// Checks this read against `rules`. Returns the keys that its user may see, or `None` if the
    /// rules don't limit that user.
    fn check_access(&mut self, rules: &Rules) -> Result<Option<Visible>, Failure> {
        let Self { user, request, verdict, .. } = self;
        let check =
            || rules.limit(user).then(|| Limited { rules, user }.check(request)).transpose();
        verdict.get_or_insert_with(check).clone()
    }

    /// Removes from `answer` what the user may not see, or turns it into a denial. Returns `false`
    /// if nothing is left to send.
    fn filter_answer(
        &mut self,
        rules: &Rules,
        parts: &mut VisibleEventCache,
        answer: &mut Answer,
    ) -> bool {
        let verdict = self.check_access(rules);
        match answer {
            // Let the reply that starts a watch pass, even if `verdict` now denies access. The
            // watch's final message reports the denial instead.
            Answer::Reply(_, Ok(Reply::Watch(begun))) => {
                self.unfinished.extend(begun.state.iter().copied().map(Some));
            }
            Answer::Reply(_, outcome) => {
                let checked = verdict.and_then(|visible| match (visible, &mut *outcome) {
                    (Some(visible), Ok(reply)) => self.filter_reply(rules, visible, reply),
                    (_, _) => Ok(()),
                });
                if let Err(failure) = checked {
                    *outcome = Err(failure);
                }
            }
            Answer::Watch(WatchLine::Events { events, more, mode, .. }) => {
                let Ok(visible) = verdict.map(Option::unwrap_or_default) else { return false };
                if let Some(part) = parts.visible_part(events, &visible) {
                    *events = part;
                    if events.is_empty() && (*more || !self.unfinished.contains(mode)) {
                        return false;
                    }
                }
                self.unfinished.remove(mode);
                self.unfinished.extend(more.then_some(*mode));
            }
            Answer::Watch(WatchLine::Progress { .. } | WatchLine::End { .. }) => {}
        }
        true
    }

    fn filter_reply(
        &self,
        rules: &Rules,
        visible: Visible,
        reply: &mut Reply,
    ) -> Result<(), Failure> {
        let is_own = |lease: &Lease| {
            lease.owner.as_deref().is_some_and(|owner| self.user.actor.may_use_lease_of(owner))
        };
        if let Reply::Leases(page) = reply {
            if !matches!(self.request.unwrapped(), Request::LeaseList(list) if list.all) {
                page.leases.retain(is_own);
            }
        } else if let Reply::Lease(lease) = reply {
            if !is_own(lease) {
                return Err(refused(Refused::Trust(Distrust::NotOwner)));
            }
            Limited { rules, user: &self.user }
                .knows(lease.keys.iter().flatten().chain(&lease.next))?;
        } else if self.request.lists() {
            let mut limited = self.request.clone();
            limited.show_only(visible);
            if limited != self.request {
                let message = "the access rules have changed while the list was waiting";
                return Err(Failure::new(ErrorCode::NotReady, message).retry_after_ms(1));
            }
        }
        Ok(())
    }
}
