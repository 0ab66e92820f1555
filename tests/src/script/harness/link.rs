//! Connects and disconnects the hosts of a script, and lets new nodes join.

use std::collections::VecDeque;

use common::cluster::hello::{Hello, HelloError, Purpose};
use common::step::Input;
use distdb_protocol::invitation::{Ticket, Verifier};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::trust::Invite;

use super::{BroadcastHarness, ScriptOutput, Verbosity, pair};

impl BroadcastHarness {
    pub(in crate::script) fn connect(&mut self, one: &str, other: &str) -> ScriptOutput {
        let mut output = String::new();
        for (host, guest) in [(one, other), (other, one)] {
            let is_host = self.node(host)?.cluster().is_some();
            let hello = self.node(guest)?.hello();
            if is_host && !self.node(host)?.is_member(hello.node) {
                output += &self.let_in(host, guest, hello)?;
            }
        }
        let ours = self.node(one)?.hello();
        let theirs = self.node(other)?.hello();
        for (host, guest, hello) in [(one, other, &theirs), (other, one, &ours)] {
            if let Err(error) = self.node(host)?.check(hello) {
                output += &format!("{host} refuses {guest}: {error}\n");
                if error == HelloError::Removed {
                    output += &self.step(guest, vec![Input::Removed], Verbosity::All)?;
                }
                return Ok(output);
            }
        }
        self.streams.insert(pair(one, other), VecDeque::new());
        self.streams.insert(pair(other, one), VecDeque::new());
        output += &self.step(one, vec![Input::PeerUp(Box::new(theirs))], Verbosity::All)?;
        output += &self.step(other, vec![Input::PeerUp(Box::new(ours))], Verbosity::All)?;
        Ok(output)
    }

    /// A node asks to join, and hears the answer.
    fn let_in(&mut self, host: &str, guest: &str, hello: Hello) -> ScriptOutput {
        let hello = Hello { purpose: Purpose::Join, ..hello };
        let name = Some(hello.name.clone());
        let verifier = Verifier(hello.keys.current.0);
        // Scripts are not about invitations, so this one is neither told nor sent.
        let streams = std::mem::take(&mut self.streams);
        self.ask(host, Request::MemberInvite(Invite { name, verifier, ..Invite::new() }))?;
        self.streams = streams;
        let ticket = Ticket { invitation: verifier.id(), index: 0, is_proven: true };
        let asks = || Input::Newcomer(Box::new(hello.clone()), Some(ticket));
        let mut output = self.step(host, vec![asks()], Verbosity::All)?;
        if let Some(node) = self.verifying.take() {
            let answers = Input::Verified { node, outcome: Ok(()) };
            output += &self.step(host, vec![answers, asks()], Verbosity::All)?;
        }
        if let Some(reception) = self.reception.take() {
            output += &self.step(guest, vec![Input::Reception(reception)], Verbosity::All)?;
        }
        Ok(output)
    }

    pub(in crate::script) fn disconnect(&mut self, one: &str, other: &str) -> ScriptOutput {
        let mut output = String::new();
        for (from, to) in [(one, other), (other, one)] {
            self.streams.remove(&pair(from, to)).ok_or("they are not connected")?;
        }
        for (from, to) in [(one, other), (other, one)] {
            if self.node(from).is_ok() {
                let gone = Input::PeerDown(self.hosts[to].id());
                output += &self.step(from, vec![gone], Verbosity::All)?;
            }
        }
        Ok(output)
    }
}
