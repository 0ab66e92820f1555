//! Bootstraps the cluster of a script with invitations, as an operator would. The script's output
//! omits these steps.

use std::time::Duration;

use common::cluster::hello::{Hello, Purpose};
use common::cluster::joining::Reception;
use common::node::Node;
use common::step::Input;
use distdb_protocol::identity::ClusterId;
use distdb_protocol::invitation::{Ticket, Verifier};
use distdb_protocol::modes::{Mode, Resolver, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::trust::Invite;

use super::{DurableHarness, Outcome, ScriptMachine, TIMING, id_of};
use crate::check::causal::CausalChecks;
use crate::host::Host;

/// The checkers of causal mode know these prefixes.
const RULES: [(&str, Resolver); 3] =
    [("l/", Resolver::Lww), ("n/", Resolver::Counter), ("s/", Resolver::Set)];

/// Each stage of the forming may take so many heartbeat intervals.
const INTERVALS_MAX: usize = 100;

/// What the first node has answered about the node that is joining.
#[derive(Debug, Default)]
pub(super) struct JoinProgress {
    ticket: Option<Ticket>,
    reception: Option<Reception>,
}

impl JoinProgress {
    pub(super) fn on_reply(&mut self, reply: &Reply) {
        if let Reply::Invited(invited) = reply {
            let invitation = invited.invitation;
            let index = invited.index;
            self.ticket = Some(Ticket { invitation, index, is_proven: true });
        }
    }

    pub(super) fn on_reception(&mut self, reception: Reception) {
        self.reception = Some(reception);
    }
}

impl DurableHarness {
    pub(in super::super) fn form(
        &mut self,
        names: &[String],
        snapshot_every: Option<u64>,
        log_bytes: Option<usize>,
    ) -> Outcome {
        let setup = &mut self.setup;
        let first = &names[0];
        setup.snapshot_every = snapshot_every.unwrap_or(setup.snapshot_every);
        setup.causal_log_bytes = log_bytes.unwrap_or(setup.causal_log_bytes);
        let is_causal = setup.mode == Mode::Causal;
        self.causal_checks = is_causal.then(|| CausalChecks::new(setup.causal_log_bytes));
        for name in names {
            let mut host = Host::new(name.parse()?, format!("{name}:7101"), self.setup);
            if name == first {
                host.bootstrap(id_of(name)?, ClusterId(0xc1));
            }
            let machine =
                ScriptMachine { host, ahead: Duration::ZERO, is_stalled: false, syncing: None };
            self.machines.insert(name.clone(), machine);
            self.transcript.names.insert(id_of(name)?, name.clone());
            self.start(name)?;
            if name != first {
                self.join(first, name)?;
            }
            let count = self.machines.len();
            let votes = |node: &Node| node.raft().map(|raft| raft.configuration().voters().count());
            self.live_until(|node| node.is_ready() && votes(node) == Some(count))?;
        }
        for (prefix, resolver) in RULES.into_iter().filter(|_| is_causal) {
            let rule = ModeSet::new(prefix.to_owned(), Rule::Causal(resolver));
            self.administer(first, Request::ModeSet(rule))?;
            self.live_until(|node| {
                node.raft_mode()
                    .is_some_and(|raft_mode| raft_mode.state().modes.rows().contains_key(prefix))
            })?;
        }
        // All members learn and save what is committed.
        self.live(TIMING.election_timeout)?;
        let origin = self.node(first)?.raft().ok_or("there is no log")?.log().last();
        self.transcript.begin(origin, self.setup.mode);
        for (name, machine) in &self.machines {
            self.transcript.on_start(id_of(name)?, machine.host.node().ok_or("a node is down")?);
        }
        Ok(())
    }

    fn join(&mut self, host: &str, guest: &str) -> Outcome {
        let verifier = Verifier(self.node(guest)?.hello().keys.current.0);
        self.administer(host, Request::MemberInvite(Invite { verifier, ..Invite::new() }))?;
        let ticket = self.joining.ticket.take().ok_or("no invitation was made")?;
        for _ in 0..INTERVALS_MAX {
            let hello = Hello { purpose: Purpose::Join, ..self.node(guest)?.hello() };
            self.step(host, Input::Newcomer(Box::new(hello), Some(ticket)))?;
            if let Some(reception) = self.joining.reception.take() {
                self.step(guest, Input::Reception(reception))?;
            }
            self.connect_members()?;
            if self.network.is_open(host, guest) {
                return Ok(());
            }
            self.live(TIMING.heartbeat_interval)?;
        }
        Err(format!("{guest} can't join").into())
    }

    fn administer(&mut self, name: &str, request: Request) -> Outcome {
        let id = self.clients.connect();
        self.step(name, Input::Request { id, call: Call::new(request).into() })?;
        self.settle()
    }

    /// Lets time pass until all nodes are connected, and `is_done`.
    fn live_until(&mut self, is_done: impl Fn(&Node) -> bool) -> Outcome {
        for _ in 0..INTERVALS_MAX {
            self.connect_members()?;
            self.live(TIMING.heartbeat_interval)?;
            let is_formed = |name: &String| {
                self.node(name).is_ok_and(&is_done)
                    && self.others(name).iter().all(|other| self.network.is_open(name, other))
            };
            if self.machines.keys().all(is_formed) {
                return Ok(());
            }
        }
        Err("the cluster does not form".into())
    }
}
