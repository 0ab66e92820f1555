//! Invitations, and daemons that try to join without a valid one.

use std::process::Command;
use std::time::Duration;

use distdb_protocol::invitation::token::Token;
use distdb_protocol::ops::agents::AgentInvite;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::trust::{Invite, Invited};

use crate::cluster::client::Client;
use crate::cluster::daemon::program;
use crate::cluster::slowness::scaled;
use crate::cluster::{LocalCluster, eventually};

impl LocalCluster {
    /// A token for a node of this name, as soon as `host` can make one.
    pub fn invite(&self, host: usize, name: &str) -> String {
        let invite = Invite { name: Some(name.parse().expect("a name")), ..Invite::new() };
        let timeout = Some(scaled(Duration::from_secs(2)));
        let call = Call { timeout, ..Call::new(Request::MemberInvite(invite)) };
        let mut invited: Option<Invited> = None;
        eventually("it makes an invitation", || {
            let asked = Client::connect(&self.socket(host)).and_then(|mut it| it.try_ask(&call));
            invited = asked.ok().and_then(Result::ok);
            invited.is_some()
        });
        invited.expect("it was made").token
    }

    /// Starts an agent with this role, and waits until it is connected.
    pub fn add_agent(&mut self, role: &str) -> usize {
        let invite = Request::AgentInvite(AgentInvite::new(role.parse().expect("a role")));
        let Invited { token, .. } = self.client(0).ask(invite).expect("it has a leader");
        let agent = self.add_stranger();
        let flags = vec!["--agent".to_owned(), "--join".to_owned(), token];
        self.launch_at(agent, "127.0.0.1:0".to_owned(), flags);
        self.daemons[agent].wait_answering();
        self.wait(agent, Condition::Synced);
        agent
    }

    /// Starts a daemon that knows all of a token but its secret. It must be turned away.
    pub fn intrude(&self, host: usize) {
        let token: Token = self.invite(host, "intruder").parse().expect("a token");
        let ended = Command::new("timeout")
            .arg("60")
            .arg(program("distdbd"))
            .args(["--node", "intruder", "--listen", "127.0.0.1:0", "--join"])
            .arg(Token { secret: [0; 32], ..token }.to_string())
            .env("DISTDB_RUNTIME_DIR", self.dir.join("hideout/run"))
            .env("DISTDB_DATA_DIR", self.dir.join("hideout"))
            .output()
            .expect("it starts");
        assert_eq!(ended.status.code(), Some(78), "{ended:?}");
        assert!(self.client(host).status().peers.iter().all(|it| it.name.as_str() != "intruder"));
    }

    /// Starts a removed member with its old disk. It must end, without ever being linked.
    pub fn come_back(&mut self, node: usize) {
        let name = self.name(node).to_owned();
        eventually("all have heard of the removal", || {
            let mut peers = self.running().flat_map(|it| self.client(it).status().peers);
            peers.all(|peer| peer.name.as_str() != name)
        });
        let before = self.logged(node).len();
        self.launch(node);
        assert!(self.ended(node).success(), "{name} ends in order");
        assert!(!self.logged(node)[before..].contains("peer connected"), "{name} got a link");
    }
}
