//! Agents enrol, expire, replace each other and are revoked, at real members in memory. The model
//! has what the two daemons add: an agent's token, its link, and the renewals.
//!
//! # Properties
//!
//! 1. Once faults end, a running agent with an open token and a free name is served.
//! 2. A member that has applied a revocation serves that key only for a new token.
//! 3. An agent that is connected to a member with a leader loses its name only to a token that
//!    names it.

use std::collections::BTreeMap;
use std::time::Duration;

use common::config::Seating;
use common::node::Input;
use distdb_protocol::identity::{InvitationId, NodeName, PublicKey};
use distdb_protocol::invitation::Verifier;
use distdb_protocol::ops::agents::{AgentInvite, AgentRevoke};
use distdb_protocol::ops::reply::Reply;
use distdb_protocol::ops::request::Request;
use distdb_protocol::term::Stamp;
use distdb_store::kv::agents::{AgentEnrolRequest, AgentSharedSecret, AgentVerdict, Agents};
use tests::host::key_of;

use crate::in_memory::Fleet;

const MEMBERS: usize = 3;

/// Longer than `--replace-after`, and than the shorter absences, in heartbeats.
const OUTAGE_MAX: usize = 600;

/// An agent that connects just as its end is decided loses its name. That takes this long at most.
const DECISION_MAX: usize = 20;

#[test]
#[expect(clippy::print_stdout, reason = "it names the seed that fails")]
fn agents_return_unless_they_are_barred() {
    let mut returns = 0;
    let seeds = tests::seeds(30);
    let count = seeds.clone().count();
    for seed in seeds {
        println!("seed {seed}");
        let mut fleet = EnrolledFleet::new(seed);
        for _ in 0..16 {
            fleet.disturb();
            let beats = fleet.members.dice.pick(&[1, 5, 30, 120, 400]);
            fleet.pass(beats);
        }
        fleet.end_faults();
        fleet.check_all_are_served();
        returns += fleet.returns;
    }
    assert!(count < 10 || returns >= count / 4, "{returns} returns say too little");
}

#[derive(Clone, Copy)]
struct ModelToken {
    invitation: InvitationId,
    index: u64,
}

struct ModelAgent {
    name: NodeName,
    key: PublicKey,
    absence_ms: u64,
    token: ModelToken,
    /// The entry that has enrolled it, and the token that it had then.
    enrolled: Option<(u64, InvitationId)>,
    /// Its member, and since when that has had a leader.
    link: Option<(usize, usize)>,
    away_until: usize,
    is_refused: bool,
    /// The entry that has barred its key for its present token.
    barred_at: Option<u64>,
}

struct EnrolledFleet {
    members: Fleet,
    beat: usize,
    agents: Vec<ModelAgent>,
    /// The token of the machines' image.
    image: ModelToken,
    /// When each member that is off or cut off returns.
    faults: BTreeMap<usize, usize>,
    /// The tokens with a name.
    named: Vec<InvitationId>,
    returns: usize,
}

impl EnrolledFleet {
    fn new(seed: u64) -> Self {
        let seating = Seating { seats: MEMBERS, seat_after: Duration::MAX };
        let mut members = Fleet::new(seed, seating, 200);
        for _ in 1..MEMBERS {
            let machine = members.add_machine();
            assert!(members.invite(machine, false));
            members.run(30);
        }
        let image = invite(&mut members, None).expect("there is a leader");
        let mut fleet = Self {
            members,
            beat: 0,
            agents: Vec::new(),
            image,
            faults: BTreeMap::new(),
            named: Vec::new(),
            returns: 0,
        };
        for _ in 0..4 {
            let name = fleet.draw_name();
            fleet.add_agent(name, image);
        }
        fleet
    }

    fn draw_name(&mut self) -> NodeName {
        self.members.dice.pick(&["ubuntu", "ubuntu", "web1", "web2"]).parse().expect("a name")
    }

    fn add_agent(&mut self, name: NodeName, token: ModelToken) {
        let key = key_of(self.members.dice.draw());
        let absence_ms = self.members.dice.pick(&[5_000, 20_000, 3_600_000]);
        self.agents.push(ModelAgent {
            name,
            key,
            absence_ms,
            token,
            enrolled: None,
            link: None,
            away_until: 0,
            is_refused: false,
            barred_at: None,
        });
    }

    fn disturb(&mut self) {
        let until = self.beat + self.members.dice.below(OUTAGE_MAX);
        let agent = self.members.dice.below(self.agents.len());
        let member = self.members.dice.below(MEMBERS);
        match self.members.dice.below(14) {
            0..4 => self.take_away(agent, until),
            4 => {
                for agent in 0..self.agents.len() {
                    self.take_away(agent, until);
                }
            }
            5..9 if self.faults.contains_key(&member) => {}
            5..7 => {
                self.faults.insert(member, until);
                self.members.isolate(member);
            }
            7..9 => self.crash(member, until),
            9 => {
                let name = self.draw_name();
                self.add_agent(name, self.image);
            }
            10 => {
                let name = self.draw_name();
                if let Some(token) = invite(&mut self.members, Some(name.clone())) {
                    self.named.push(token.invitation);
                    self.add_agent(name, token);
                }
            }
            11 => self.revoke(self.agents[agent].name.clone()),
            _ if self.agents[agent].is_refused => {
                if let Some(token) = invite(&mut self.members, None) {
                    let agent = &mut self.agents[agent];
                    agent.token = token;
                    agent.barred_at = None;
                    agent.is_refused = false;
                }
            }
            _ => {}
        }
    }

    /// An agent that restarts asks again, even if it was refused.
    fn take_away(&mut self, agent: usize, until: usize) {
        self.unlink(agent);
        self.agents[agent].away_until = until;
        self.agents[agent].is_refused = false;
    }

    fn crash(&mut self, member: usize, until: usize) {
        self.faults.insert(member, until);
        let id = self.members.hosts[member].id();
        self.members.stop(member);
        for agent in &mut self.agents {
            agent.link.take_if(|it| it.0 == member);
        }
        self.members.settle();
        for other in self.members.running() {
            self.members.step(other, Input::PortClosed(id));
        }
    }

    fn revoke(&mut self, name: NodeName) {
        let Some(leader) = self.members.leader().filter(|_| self.faults.is_empty()) else { return };
        self.members.ask(leader, Request::AgentRevoke(AgentRevoke::new(name.clone())));
        self.members.settle();
        assert!(matches!(self.members.reply, Some(Reply::AgentRevoked(_))));
        self.bar(&name, leader, None);
    }

    /// Notes that the keys of a name are barred, as of what a member has applied.
    fn bar(&mut self, name: &NodeName, member: usize, except: Option<PublicKey>) {
        let index = self.applied_index(member);
        let (agents, _) = self.members.node(member).agents().expect("it has a log");
        for agent in self.agents.iter_mut().filter(|it| it.name == *name && Some(it.key) != except)
        {
            if agents.has_used(agent.key, agent.token.invitation) {
                agent.barred_at.get_or_insert(index);
            }
        }
    }

    fn applied_index(&self, member: usize) -> u64 {
        self.members.raft(member).map_or(0, common::consensus::Raft::applied_index)
    }

    fn pass(&mut self, beats: usize) {
        for _ in 0..beats {
            self.beat += 1;
            let beat = self.beat;
            for (member, _) in self.faults.extract_if(.., |_, it| *it <= beat).collect::<Vec<_>>() {
                if !self.members.isolated.remove(&member) {
                    self.members.start(member);
                }
            }
            self.members.run(1);
            for agent in 0..self.agents.len() {
                self.run_agent(agent);
                self.members.settle();
                self.note_named_tokens();
            }
        }
    }

    fn note_named_tokens(&mut self) {
        let newest = self.members.running().into_iter().max_by_key(|it| self.applied_index(*it));
        let Some(member) = newest else { return };
        let (agents, _) = self.members.node(member).agents().expect("it has a log");
        let has_named = |it: &&ModelAgent| {
            self.named.contains(&it.token.invitation)
                && agents.has_used(it.key, it.token.invitation)
        };
        let Some(agent) = self.agents.iter().find(has_named) else { return };
        let ModelAgent { name, key, token, .. } = agent;
        self.named.retain(|it| *it != token.invitation);
        self.bar(&name.clone(), member, Some(*key));
    }

    fn run_agent(&mut self, at: usize) {
        let agent = &self.agents[at];
        match agent.link {
            Some((member, since)) => self.serve(at, member, since),
            None if agent.is_refused || self.beat < agent.away_until => {}
            None if self.members.dice.chance(0.2) => {
                let member = self.members.dice.below(MEMBERS);
                if self.members.raft(member).is_some() {
                    self.apply(at, member);
                }
            }
            None => {}
        }
    }

    /// The agents at a member, its time, and that of its last applied entry.
    fn table(&self, member: usize) -> (&Agents, Stamp, Stamp) {
        let node = self.members.node(member);
        let (agents, now) = node.agents().expect("it has a log");
        let log_ms = node.raft_mode().expect("it has a log").state().log_ms;
        (agents, now, Stamp { log_ms, ..now })
    }

    fn request(&self, at: usize, invitation: Option<InvitationId>) -> Box<AgentEnrolRequest> {
        let ModelAgent { ref name, key, absence_ms, .. } = self.agents[at];
        let secret = AgentSharedSecret([0; 32]);
        Box::new(AgentEnrolRequest { name: name.clone(), key, invitation, secret, absence_ms })
    }

    fn apply(&mut self, at: usize, member: usize) {
        let ModelAgent { token, enrolled, barred_at, .. } = self.agents[at];
        let (agents, now, logged) = self.table(member);
        let is_new = enrolled.is_none_or(|it| it.1 != token.invitation);
        let returns_with =
            agents.invitation_for_return(&self.request(at, None), token.invitation, now);
        let request = self.request(at, if is_new { Some(token.invitation) } else { returns_with });
        let enrolled = enrolled.map(|it| it.0);
        let applied = self.applied_index(member);
        let is_fresh = self.members.node(member).is_fresh(self.members.now);
        match agents.judge(&request, enrolled, now, logged) {
            AgentVerdict::Enrolled(it) => {
                assert!(barred_at.is_none_or(|it| it > applied), "2: agent {at} is served again");
                let index = it.index;
                self.returns += usize::from(!is_new && enrolled != Some(index));
                self.agents[at].enrolled = Some((index, token.invitation));
                self.agents[at].link = Some((member, self.beat));
                self.members.step(member, Input::AgentLink { index, is_up: true });
            }
            _ if applied < enrolled.unwrap_or(0).max(token.index) || !is_fresh => {}
            AgentVerdict::AwaitsName { .. } | AgentVerdict::MayEnrol => {
                self.members.step(member, Input::Enrol(request));
            }
            AgentVerdict::Refused(_) => self.agents[at].is_refused = true,
        }
    }

    fn serve(&mut self, at: usize, member: usize, since: usize) {
        let agent = &self.agents[at];
        let (agents, now, logged) = self.table(member);
        let index = agent.enrolled.map(|it| it.0);
        let enrolment = agents.get(&agent.name, agent.key, logged);
        let Some(enrolment) = enrolment.filter(|it| Some(it.index) == index) else {
            let is_excused = agent.barred_at.is_some() || self.beat - since <= DECISION_MAX;
            assert!(is_excused, "3: agent {at} has lost its name");
            return self.unlink(at);
        };
        let applied = self.applied_index(member);
        assert!(agent.barred_at.is_none_or(|it| it > applied), "2: agent {at} is still served");
        if enrolment.is_due(now, agent.absence_ms) && self.beat.is_multiple_of(10) {
            self.members.step(member, Input::Enrol(self.request(at, None)));
        }
        if !self.members.node(member).is_fresh(self.members.now) {
            self.agents[at].link = Some((member, self.beat));
            // It looks for a better member, but may reach none.
            if self.members.dice.chance(0.01) {
                self.unlink(at);
            }
        }
    }

    fn unlink(&mut self, at: usize) {
        let agent = &mut self.agents[at];
        if let Some(((member, _), (index, _))) = agent.link.take().zip(agent.enrolled) {
            self.members.step(member, Input::AgentLink { index, is_up: false });
        }
    }

    fn end_faults(&mut self) {
        self.pass(OUTAGE_MAX + 400);
    }

    /// All tokens are open.
    fn check_all_are_served(&self) {
        for (at, agent) in self.agents.iter().enumerate().filter(|(_, it)| it.barred_at.is_none()) {
            assert!(!agent.is_refused, "1: agent {at} is refused");
            let is_served = self.agents.iter().any(|it| it.name == agent.name && it.link.is_some());
            assert!(is_served, "1: agent {at} waits for a free name");
        }
    }
}

fn invite(members: &mut Fleet, name: Option<NodeName>) -> Option<ModelToken> {
    let leader = members.leader()?;
    let mut invite = AgentInvite::new("web".parse().expect("a name"));
    invite.name = name;
    invite.uses = 1_000;
    invite.ttl_ms = 24 * 3_600_000;
    invite.verifier = Verifier(key_of(members.dice.draw()).0);
    members.ask(leader, Request::AgentInvite(invite));
    members.settle();
    let Some(Reply::Invited(invited)) = &members.reply else { return None };
    Some(ModelToken { invitation: invited.invitation, index: invited.index })
}
