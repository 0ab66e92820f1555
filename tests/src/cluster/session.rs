//! A client that goes from node to node and carries what it has seen, as `distdbctl` does with
//! `DISTDB_SESSION`.

use std::time::Duration;

use distdb_protocol::clock::context::Context;
use distdb_protocol::modes::{Mode, ModeRow, Rule};
use distdb_protocol::ops::admin::ModeSet;
use distdb_protocol::ops::keys::{self, Read};
use distdb_protocol::ops::reply::{self, Get, Header};
use distdb_protocol::ops::request::{Call, Request};
use serde::de::DeserializeOwned;

use crate::cluster::client::{Client, Outcome, key, text};
use crate::cluster::slowness::scaled;
use crate::cluster::{LocalCluster, eventually};

/// A session, with a connection to each node.
#[derive(Debug)]
pub struct Session {
    connections: Vec<Client>,
    /// After which a node that is behind says so.
    pub timeout: Duration,
    context: Context,
    revision: u64,
}

impl Session {
    /// One that has seen nothing.
    pub fn new(cluster: &LocalCluster) -> Self {
        let connections = cluster.running().map(|node| cluster.client(node)).collect();
        let timeout = scaled(Duration::from_secs(10));
        Self { connections, timeout, context: Context::default(), revision: 0 }
    }

    /// Connects anew to a node that was restarted.
    pub fn reconnect(&mut self, cluster: &LocalCluster, node: usize) {
        self.connections[node] = cluster.client(node);
    }

    /// Stores a value at a node.
    pub fn put(&mut self, node: usize, name: &str, value: &str) -> Outcome<reply::Written> {
        let put = keys::Put { context: self.seen(), ..keys::Put::new(key(name), text(value)) };
        let (header, outcome) = self.ask(node, Request::Put(put));
        let put: reply::Written = outcome?;
        self.see(&header, Some(put.revision), put.context.as_deref());
        Ok(put)
    }

    /// Reads at a node.
    pub fn get(&mut self, node: usize, name: &str) -> Outcome<Get> {
        let request = Request::Get(keys::Get {
            read: Some(Read::Session),
            context: self.seen(),
            min_revision: Some(self.revision).filter(|revision| *revision > 0),
            ..keys::Get::new(key(name))
        });
        let (header, outcome) = self.ask(node, request);
        let get: Get = outcome?;
        self.see(&header, None, get.context.as_deref());
        Ok(get)
    }

    fn ask<R: DeserializeOwned>(&mut self, node: usize, request: Request) -> (Header, Outcome<R>) {
        let call = Call { timeout: Some(self.timeout), ..Call::new(request) };
        self.connections[node].try_ask_all(&call).expect("an answer")
    }

    fn seen(&self) -> Option<Context> {
        Some(self.context.clone()).filter(|context| !context.is_empty())
    }

    fn see(&mut self, header: &Header, of_write: Option<u64>, context: Option<&str>) {
        let context: Context = context.unwrap_or_default().parse().expect("a context");
        self.context.merge(&context);
        if header.mode == Some(Mode::Raft) {
            let revision = header.revision.max(of_write).unwrap_or(0);
            self.revision = self.revision.max(revision);
        }
    }
}

impl LocalCluster {
    /// Gives a prefix to a mode, and waits until every node goes by it.
    pub fn set_mode(&self, prefix: &str, rule: Rule) {
        self.set_mode_of(&self.running().collect::<Vec<_>>(), prefix, rule);
    }

    /// Sets the mode of a prefix in a cluster that consists of these nodes.
    pub fn set_mode_of(&self, nodes: &[usize], prefix: &str, rule: Rule) {
        let prefix = prefix.to_owned();
        let request = Request::ModeSet(ModeSet::new(prefix.clone(), rule));
        let set: Outcome<serde_json::Value> = self.client(nodes[0]).ask(request);
        set.expect("the prefix has no keys");
        eventually("all nodes go by the mode", || {
            nodes.iter().all(|node| {
                let modes = self.client(*node).status().modes;
                let goes = |row: &ModeRow| row.prefix == prefix && row.mode == rule.mode();
                modes.iter().any(goes)
            })
        });
    }
}
