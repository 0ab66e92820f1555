//! Answers `explain`: says whether reads and writes work, lists the facts that an operator would
//! check, and suggests the next step.

use distdb_protocol::modes::Mode;
use distdb_protocol::ops::admin::{self, Purpose};
use distdb_protocol::ops::cluster::{Explain, Fact};
use distdb_protocol::ops::status::{MemberProgress, PeerState, PeerStatus, Status, Suspicion};
use distdb_protocol::time::Time;

use crate::cluster::survey::Survey;
use crate::consensus::Standing;
use crate::diagnosis::recovery_advice::{Findings, RecoveryAdvice};
use crate::diagnosis::{voter_warnings, zones};
use crate::modes::causal::Causal;
use crate::modes::raft::RaftMode;
use crate::node::syncing::hang_warning;
use crate::node::{HostFacts, Node};

impl Node {
    /// Answers `explain` from this node's own knowledge, without querying the other members.
    pub fn explain(&self, now: Time, args: &admin::Explain, host: HostFacts) -> Explain {
        let findings = Findings { host, ..Findings::of(Survey::new(&self.knowledge())) };
        self.explain_with(now, args, &findings)
    }

    /// Answers `explain`, using the `findings` that the daemon collected from the other members.
    pub fn explain_with(&self, now: Time, args: &admin::Explain, findings: &Findings) -> Explain {
        let key = args.key.as_ref();
        let purpose = args.purpose;
        let advice = RecoveryAdvice::new(self.knowledge(), findings);
        let what = match purpose {
            None => "reads and writes",
            Some(Purpose::Read) => "linearizable reads",
            Some(Purpose::Write) => "writes",
        };
        let subject = key.map_or(what.to_owned(), |key| format!("{what} of {key}"));
        let mode = key.map_or(Ok(self.config.mode), |key| self.mode_to_write(key));
        let status = self.status(now);
        let mut explain = match (mode, &self.raft_mode) {
            // No request works until this node has joined a cluster. So ignore `mode`, which so far
            // is only this node's setting for a cluster that it might create.
            _ if self.cluster().is_none() => Explain {
                ok: false,
                verdict: format!("{subject} don't work"),
                facts: vec![fact("node", &self.broadcast.readiness().reason, false)],
                next: Some(self.advice_to_join().to_owned()),
            },
            (Ok(Mode::Raft), Some(raft_mode)) => {
                let mut explain = explain_raft(now, raft_mode, &status, &advice, &subject, purpose);
                if let Some(modes) = self.working_leaderless_modes(&status, purpose)
                    && !explain.ok
                    && key.is_none()
                {
                    let why = explain.verdict.strip_prefix(what).expect("it is the subject");
                    explain.verdict =
                        format!("{what} in raft mode{why}; keys in {modes} mode work");
                }
                explain
            }
            (Ok(Mode::Raft), None) | (Ok(Mode::Broadcast), _) => {
                let check = self.broadcast.readiness();
                let mut facts = vec![fact("mode", "broadcast: writes need no quorum", true)];
                facts.push(fact("node", &check.reason, check.ok));
                facts.extend(
                    status
                        .peers
                        .iter()
                        .map(|peer| advice.host().peer_fact(peer, peer_health(&status, peer))),
                );
                let verb = if check.ok { "work" } else { "don't work" };
                let next = (!check.ok).then(|| "distdbctl wait synced".to_owned());
                Explain { ok: check.ok, verdict: format!("{subject} {verb}"), facts, next }
            }
            (Ok(Mode::Causal), _) => self.explain_causal(&status, &advice, &subject, purpose),
            (Err(failure), _) => Explain {
                ok: false,
                verdict: format!("{subject} don't work"),
                facts: vec![fact("node", &failure.message, false)],
                next: failure.hint.map(String::from),
            },
        };
        self.explain_budgets(args, &mut explain);
        let Explain { ok, verdict, mut facts, mut next } = explain;
        facts.extend(self.members_with_unsent_writes(now).map(|is| fact("causal", &is, false)));
        facts.extend(self.broadcast.divergence().map(|is| fact("broadcast", &is, false)));
        facts.extend(self.member_faults().iter().map(|(what, is)| fact(what, is, false)));
        facts.extend(self.history_excess().map(|is| fact("history", &is, false)));
        facts.extend(self.awaited_agents());
        let has_leader = status.leader.is_some();
        if ok || !has_leader && self.raft_mode.as_ref().is_none_or(RaftMode::is_in_good_standing) {
            next = advice.with_refusal_advice(next, has_leader);
        }
        // If this node's disk hangs, warn although requests still work. They will fail once too
        // many writes wait for the disk, or the Raft term ends.
        if let Some(hang) = hang_warning(&self.config.name, self.syncing_for(now)).filter(|_| ok) {
            let next = Some("check this node's disk, and use another node meanwhile".to_owned());
            let verdict = format!("{subject} may fail: {hang}");
            return findings.host.explanation(false, verdict, facts, next);
        }
        findings.host.explanation(ok, verdict, facts, next)
    }

    /// Adds the quota to `explain`. If a full budget is all that keeps writes from working, that
    /// becomes the verdict.
    fn explain_budgets(&self, args: &admin::Explain, explain: &mut Explain) {
        let refused = self.refused_writes(args.key.as_ref());
        explain.facts.extend(refused.iter().map(|writes| fact("quota", &writes.summary(), false)));
        match refused.first() {
            None => explain.facts.extend(self.quota_text().map(|is| fact("quota", &is, true))),
            Some(first) if explain.ok && args.purpose != Some(Purpose::Read) => {
                explain.ok = false;
                let of_key = args.key.as_ref().map(|key| format!(" of {key}")).unwrap_or_default();
                explain.verdict = format!("writes{of_key} don't work: {}", first.summary());
                explain.next = Some(first.shortage.step.clone());
            }
            Some(_) => {}
        }
    }

    /// Names the leaderless modes that still work on this node, so that `explain` can mention them
    /// when raft mode is down. Only modes that some prefix uses are named. Returns `None` if there
    /// is none.
    fn working_leaderless_modes(&self, status: &Status, purpose: Option<Purpose>) -> Option<&str> {
        if purpose != Some(Purpose::Read) && !self.has_leaderless_space() {
            return None;
        }
        let has_space = !status.disk_full || purpose == Some(Purpose::Read);
        let causal = self.has_causal_keys() && self.check_causal().is_ok() && has_space;
        let broadcast = self.has_broadcast_keys() && self.broadcast.is_ready();
        match (causal, broadcast) {
            (true, true) => Some("causal and broadcast"),
            (true, false) => Some("causal"),
            (false, true) => Some("broadcast"),
            (false, false) => None,
        }
    }

    fn advice_to_join(&self) -> &'static str {
        match self.membership.wait_reason() {
            Some(_) => "this node keeps trying; see distdbctl help cluster",
            None => {
                "check the firewall and the members' --advertise; the daemon's log has the error"
            }
        }
    }

    fn explain_causal(
        &self,
        status: &Status,
        advice: &RecoveryAdvice<'_>,
        subject: &str,
        purpose: Option<Purpose>,
    ) -> Explain {
        let ready = self.require_causal().and_then(Causal::check_ready);
        let has_space = !status.disk_full || purpose == Some(Purpose::Read);
        let ok = ready.is_ok() && has_space;
        let is = ready.as_ref().map_or_else(|failure| failure.message.as_str(), |()| "serves");
        let mode = "causal: writes need no quorum, and replicate in the background";
        let mut facts = vec![fact("mode", mode, true), fact("node", is, ready.is_ok())];
        facts.extend(
            status
                .peers
                .iter()
                .map(|peer| advice.host().peer_fact(peer, causal_peer_health(status, peer))),
        );
        let disk = if status.disk_full {
            "full: this node accepts only deletions"
        } else {
            "has free space"
        };
        facts.push(fact("disk", disk, !status.disk_full));
        let verb = if ok { "work" } else { "don't work" };
        let next = match (ok, has_space) {
            (true, _) if status.leader.is_some() || advice.quorum().ok => None,
            (true, _) => advice
                .without_quorum(status)
                .map(|next| format!("raft mode and membership changes need a majority: {next}")),
            (false, false) => {
                Some("delete keys or free disk space; writes resume automatically".to_owned())
            }
            (false, true) => Some("distdbctl wait synced".to_owned()),
        };
        Explain { ok, verdict: format!("{subject} {verb}"), facts, next }
    }
}

fn causal_peer_health(status: &Status, peer: &PeerStatus) -> (String, bool) {
    let (mut is, mut ok) = peer_health(status, peer);
    if let Some(Suspicion { level, suspected: true, .. }) = peer.suspicion {
        is = format!("{is}; suspected to have failed (phi {level:.1})");
        ok = false;
    }
    let is_deaf =
        peer.suspicion.as_ref().is_some_and(|suspicion| suspicion.hears_us == Some(false));
    if is_deaf && peer.state != PeerState::Down {
        is = format!("{is}; one-way link: this node hears it, but it does not hear this node");
        ok = false;
    }
    if let Some(unacked @ 1..) = peer.unacked {
        is = format!("{is}; has yet to acknowledge {unacked} writes");
    }
    (is, ok)
}

fn explain_raft(
    now: Time,
    raft_mode: &RaftMode,
    status: &Status,
    advice: &RecoveryAdvice<'_>,
    subject: &str,
    purpose: Option<Purpose>,
) -> Explain {
    let only_lacks_leader =
        status.leader.is_none() && status.role != "none" && raft_mode.is_in_good_standing();
    let node = match raft_mode.participation() {
        Err(reason) if !only_lacks_leader => fact("node", &reason, false),
        Ok(_) | Err(_) => {
            fact("node", &format!("{}, {} in term {}", status.node, status.role, status.term), true)
        }
    };
    let leader = match (&status.leader, status.leader_contact_ms) {
        (None, _) => fact("leader", "none is known", false),
        (Some(leader), None) => fact("leader", &format!("{leader}, this node"), true),
        (Some(leader), Some(ms)) => {
            fact("leader", &format!("{leader}, last contact {ms} ms ago"), true)
        }
    };
    let quorum = advice.quorum();
    let falls_behind = raft_mode.raft().falls_behind();
    let writable = raft_mode.raft().has_space_for_writes(now);
    let disk = match (status.disk_full, falls_behind) {
        (false, _) => "has free space",
        (true, false) => "full: this node still votes, serves reads and accepts deletions",
        (true, true) => "full: this node is falling behind and can't serve linearizable reads",
    };
    let has_space = match purpose {
        None => !falls_behind && writable.is_ok(),
        Some(Purpose::Read) => !falls_behind,
        Some(Purpose::Write) => writable.is_ok(),
    };
    let delay = delay_reason(raft_mode, purpose);
    let serves = has_space && delay.is_none();
    let disk = fact("disk", disk, !status.disk_full);
    let writable = match writable {
        Ok(()) => fact("room", "a majority has free disk space for writes", true),
        Err(reason) => fact("room", &reason, false),
    };
    let leads = status.role == "leader";
    let takes_part = raft_mode.participation().is_ok();
    let ok = node.ok && leader.ok && serves && (quorum.ok || !leads) && takes_part;
    let next = if ok {
        advice_on_absence(raft_mode, advice)
            .or_else(|| advice_on_lag(status))
            .or_else(|| zones::advice(status, &raft_mode.raft().impaired_spares()))
    } else {
        next_step(raft_mode, status, advice, has_space)
    };
    let mut facts =
        vec![fact("mode", "raft: writes need a majority of the voters", true), node, leader];
    facts.extend([quorum, disk, writable]);
    facts.extend(delay.map(|is| fact("progress", &is, false)));
    facts.extend(
        status.peers.iter().map(|peer| advice.host().peer_fact(peer, peer_health(status, peer))),
    );
    facts.push(log_fact(raft_mode, status));
    let verdict = if ok {
        format!("{subject} work")
    } else {
        let why =
            facts.iter().find(|fact| !fact.ok).map(|fact| format!(": {}: {}", fact.what, fact.is));
        format!("{subject} don't work{}", why.unwrap_or_default())
    };
    facts.extend(advice.outpaced_members().chain(zones::fact(status)));
    facts.extend(voter_warnings::facts(now, raft_mode.raft()));
    Explain { ok, verdict, facts, next }
}

/// Returns why reads or writes (`purpose`; `None` for both) are being delayed, or `None` if they
/// are not. Reads are delayed while this node is catching up, and writes while no majority can
/// commit them.
fn delay_reason(raft_mode: &RaftMode, purpose: Option<Purpose>) -> Option<String> {
    raft_mode.participation().ok()?;
    let own = raft_mode
        .readiness()
        .and_then(|_| raft_mode.check_applying().map_err(|failure| failure.message));
    let majority = raft_mode.commits_writes().map_err(str::to_owned);
    match purpose {
        None => own.and(majority).err(),
        Some(Purpose::Read) => own.err(),
        Some(Purpose::Write) => majority.err(),
    }
}

fn log_fact(raft_mode: &RaftMode, status: &Status) -> Fact {
    let committed = status.commit_index + raft_mode.raft().lacking();
    let is = format!("committed {committed}, applied {}", status.applied_index);
    if raft_mode.check_applying().is_err() {
        return fact(
            "log",
            &format!("{is}; only root and the daemon's user can write here"),
            false,
        );
    }
    let lag = status.progress.filter(|progress| *progress != MemberProgress::CaughtUp);
    match lag.filter(|_| status.leader.is_some()) {
        Some(progress) => fact("log", &format!("{is}; {}", progress.in_words()), false),
        None => fact("log", &is, true),
    }
}

/// Returns advice about the members that are down while the cluster still works.
fn advice_on_absence(raft_mode: &RaftMode, advice: &RecoveryAdvice<'_>) -> Option<String> {
    let raft = raft_mode.raft();
    let mut next = advice.reconnect()?;
    if raft.absent_non_voters().next().is_some() {
        next += "; if the absent non-voters are gone for good, run distdbctl member prune --down-for DURATION";
    }
    Some(next)
}

/// Returns advice about the connected member with the worst progress, if any member lags. In a tie,
/// this node is chosen.
fn advice_on_lag(status: &Status) -> Option<String> {
    let peers = status.peers.iter().map(|peer| (status.progress_of(peer), &peer.name));
    let all = peers.chain(status.progress.map(|own| (own, &status.node)));
    let connected = all.filter(|(progress, _)| *progress != MemberProgress::Down);
    match connected.max_by_key(|(progress, _)| *progress)? {
        (MemberProgress::Stalled, name) => {
            Some(format!("check the disk and the network of {name}"))
        }
        (MemberProgress::CatchingUp, name) => {
            Some(format!("run distdbctl wait synced on {name} before you stop another member"))
        }
        (MemberProgress::CaughtUp | MemberProgress::Down, _) => None,
    }
}

/// Returns a description of a peer's state, and whether the peer is healthy.
fn peer_health(status: &Status, peer: &PeerStatus) -> (String, bool) {
    let contact = match peer.last_contact_ms {
        Some(ms) => format!("last contact {ms} ms ago"),
        None => "no contact since this node started".to_owned(),
    };
    let disk = if peer.disk_full { "; its disk is full" } else { "" };
    let state = if status.stalled.contains(&peer.name) { "stalled" } else { peer.state.as_str() };
    let mut is = format!("{state} at {}, {contact}{disk}", peer.address);
    if peer.is_one_way() {
        is += "; one-way link: it last reported that it does not hear this node";
    }
    (is, peer.state == PeerState::Up && !peer.disk_full)
}

fn next_step(
    raft_mode: &RaftMode,
    status: &Status,
    advice: &RecoveryAdvice<'_>,
    has_space: bool,
) -> Option<String> {
    if raft_mode.raft().standing() == Standing::Removed {
        return Some("keep this node's data directory, and read the end of its log".to_owned());
    }
    if !raft_mode.is_in_good_standing() {
        return Some(
            "stop this node, back up its data, and rejoin with an empty data directory".to_owned(),
        );
    }
    if status.role == "none" && status.disk_full {
        let how =
            "free disk space on this node, or delete keys and run distdbctl compact --keep 1s";
        return Some(format!("{how}; it then joins automatically"));
    }
    if status.role == "none" {
        let wait = || "check the leader's log, then run distdbctl wait synced".to_owned();
        return Some(advice.reconnect().filter(|_| status.leader.is_none()).unwrap_or_else(wait));
    }
    if !advice.quorum().ok {
        return advice.without_quorum(status);
    }
    if !has_space {
        return Some("delete keys or free disk space; writes resume automatically".to_owned());
    }
    if status.leader.is_some() {
        let steps = [advice_on_lag(status), advice.reconnect()].into_iter().flatten();
        let steps = steps.reduce(|first, second| format!("{first}; {second}"));
        return steps.or_else(|| Some("check this node's disk, and the leader's links".to_owned()));
    }
    Some(advice.without_leader())
}

fn fact(what: &str, is: &str, ok: bool) -> Fact {
    Fact { what: what.to_owned(), is: is.to_owned(), ok }
}
