//! Connects and disconnects hosts.

use std::collections::VecDeque;

use common::cluster::hello::{Hello, HelloError, Purpose};
use common::invitation::{Ticket, Verifier};
use common::ops::request::Request;
use common::ops::trust::Invite;
use common::protocol::Input;

use super::{Stage, Telling, Told, pair};

impl Stage {
    pub(in crate::script) fn connect(&mut self, one: &str, other: &str) -> Told {
        let mut told = String::new();
        for (host, guest) in [(one, other), (other, one)] {
            let (is_host, hello) =
                (self.node(host)?.cluster().is_some(), self.node(guest)?.hello());
            if is_host && !self.node(host)?.is_member(hello.node) {
                told += &self.let_in(host, guest, hello)?;
            }
        }
        let (ours, theirs) = (self.node(one)?.hello(), self.node(other)?.hello());
        for (host, guest, hello) in [(one, other, &theirs), (other, one, &ours)] {
            if let Err(error) = self.node(host)?.check(hello) {
                told += &format!("{host} refuses {guest}: {error}\n");
                if error == HelloError::Removed {
                    told += &self.step(guest, vec![Input::Removed], Telling::All)?;
                }
                return Ok(told);
            }
        }
        self.streams.insert(pair(one, other), VecDeque::new());
        self.streams.insert(pair(other, one), VecDeque::new());
        told += &self.step(one, vec![Input::PeerUp(Box::new(theirs))], Telling::All)?;
        told += &self.step(other, vec![Input::PeerUp(Box::new(ours))], Telling::All)?;
        Ok(told)
    }

    /// A node asks to join, and hears the answer.
    fn let_in(&mut self, host: &str, guest: &str, hello: Hello) -> Told {
        let hello = Hello { purpose: Purpose::Join, ..hello };
        let (name, verifier) = (Some(hello.name.clone()), Verifier(hello.keys.current.0));
        // Scripts are not about invitations, so this one is neither told nor sent.
        let streams = std::mem::take(&mut self.streams);
        self.ask(host, Request::MemberInvite(Invite { name, verifier, ..Invite::new() }))?;
        self.streams = streams;
        let ticket = Ticket { invitation: verifier.id(), index: 0, is_proven: true };
        let asks = || Input::Newcomer(Box::new(hello.clone()), Some(ticket));
        let mut told = self.step(host, vec![asks()], Telling::All)?;
        if let Some(node) = self.verifying.take() {
            let answers = Input::Verified { node, outcome: Ok(()) };
            told += &self.step(host, vec![answers, asks()], Telling::All)?;
        }
        if let Some(reception) = self.reception.take() {
            told += &self.step(guest, vec![Input::Reception(reception)], Telling::All)?;
        }
        Ok(told)
    }

    pub(in crate::script) fn disconnect(&mut self, one: &str, other: &str) -> Told {
        let mut told = String::new();
        for (from, to) in [(one, other), (other, one)] {
            self.streams.remove(&pair(from, to)).ok_or("they are not connected")?;
        }
        for (from, to) in [(one, other), (other, one)] {
            if self.node(from).is_ok() {
                let gone = Input::PeerDown(self.hosts[to].id());
                told += &self.step(from, vec![gone], Telling::All)?;
            }
        }
        Ok(told)
    }
}
