//! A client of one daemon: the library's link, without retries and without a second connection, so
//! that a test sees each answer as the daemon gave it.

use std::io;
use std::path::Path;
use std::time::Duration;

use distdb_client::raw::{Channel, Connection, Deadline, Link};
use distdb_client::{Config, UnixSocketTransport};
use distdb_protocol::client::decode;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::key::Key;
use distdb_protocol::ops::admin::Sync;
use distdb_protocol::ops::condition::Condition;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::keys::Selection;
use distdb_protocol::ops::reply::{self, Delete, Get, Header, Item, Synced, Waited};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Status;
use distdb_protocol::value::Value;
use serde::de::DeserializeOwned;

use crate::cluster::slowness::{scaled, slowness};

/// No daemon that is well leaves a request alone for so long on an idle machine.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

/// How long a daemon works on a request that names no timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// What came of a request: a result, or what the node says of it.
pub type Outcome<R> = Result<R, Failure>;

/// A connection. Any trouble with it is the test's end, unless the method is one that tries.
#[derive(Debug)]
pub struct Client {
    link: Link<UnixSocketTransport>,
}

impl Client {
    /// Connects to a socket that is there.
    pub fn connect(socket: &Path) -> io::Result<Self> {
        Self::connect_with(socket, scaled(ANSWER_TIME_MAX))
    }

    /// Connects a client that waits up to `timeout` for each answer.
    pub fn connect_with(socket: &Path, timeout: Duration) -> io::Result<Self> {
        let mut link = Config::from(socket).timeout(timeout).link();
        link.connect(Awaits::Nobody, Deadline::after(scaled(ANSWER_TIME_MAX)))
            .map_err(io::Error::other)?;
        Ok(Self { link })
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).expect("the daemon reads");
    }

    /// Sends bytes to a daemon that may hang up.
    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let deadline = self.link.deadline().node;
        let sent = self.connection()?.send(bytes, deadline);
        sent.map_err(|(lost, _)| io::Error::other(format!("{lost:?}")))
    }

    /// The next line as it is; none when the daemon has closed the connection.
    pub fn line(&mut self) -> Option<String> {
        let deadline = self.link.deadline().node;
        let line = self.connection().ok()?.receive(Some(deadline)).ok()?;
        Some(String::from_utf8_lossy(&line).into_owned())
    }

    fn connection(&mut self) -> io::Result<&mut Connection> {
        self.link.channel().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Sends writes together, so that they share syncs and messages. All must succeed.
    pub fn write_all(&mut self, writes: Vec<Request>) {
        for line in
            self.link.ask_all(writes.into_iter().map(scaled_call).collect()).expect("answers")
        {
            decode::result::<reply::Written>(&line).expect("it is written");
        }
    }

    /// Asks, and waits for the answer.
    pub fn ask<R: DeserializeOwned>(&mut self, request: Request) -> Outcome<R> {
        self.try_ask(&scaled_call(request)).expect("an answer")
    }

    /// Sends a request to a daemon that may end or stand still at any time.
    ///
    /// # Errors
    ///
    /// No answer came, and none must be waited for on this connection. Whether the request takes
    /// effect is unknown.
    pub fn try_ask<R: DeserializeOwned>(&mut self, call: &Call) -> io::Result<Outcome<R>> {
        Ok(self.try_ask_all(call)?.1)
    }

    /// Like [`Self::try_ask`], and returns the header of the answer, too.
    ///
    /// # Errors
    ///
    /// As [`Client::try_ask`].
    pub fn try_ask_all<R: DeserializeOwned>(
        &mut self,
        call: &Call,
    ) -> io::Result<(Header, Outcome<R>)> {
        self.connection()?;
        let line = self.link.ask_once(call, self.link.deadline()).map_err(io::Error::other)?;
        Ok(decode::outcome(&line).unwrap_or_else(|it| panic!("{it}: {}", line.escape_ascii())))
    }

    /// Stores a value.
    pub fn put(&mut self, name: &str, value: &str) -> Outcome<reply::Written> {
        self.ask(Request::put(key(name), text(value)))
    }

    /// The text that a key holds.
    pub fn get(&mut self, name: &str) -> Outcome<Option<String>> {
        let got: Get = self.ask(Request::get(key(name), None))?;
        Ok(got.item.map(|item| value_of(&item)))
    }

    /// Removes a key. Tells how many there were.
    pub fn delete(&mut self, name: &str) -> Outcome<u64> {
        let deleted: Delete = self.ask(Request::delete(Selection::Key(key(name))))?;
        Ok(deleted.deleted)
    }

    /// What the node knows of itself.
    pub fn status(&mut self) -> Status {
        self.ask(Request::Status).expect("status is answered always")
    }

    /// Merges the states of all ready peers.
    pub fn sync(&mut self) -> Outcome<Synced> {
        self.ask(Request::Sync(Sync::new()))
    }

    /// Waits until something is so.
    pub fn wait(&mut self, condition: Condition, timeout: Duration) -> Outcome<Waited> {
        let call = Call { timeout: Some(timeout), ..Call::new(Request::Wait(condition)) };
        self.try_ask(&call).expect("an answer")
    }
}

/// A call with the daemon's default timeout, scaled.
fn scaled_call(request: Request) -> Call {
    Call { timeout: (slowness() > 1).then(|| scaled(DEFAULT_TIMEOUT)), ..Call::new(request) }
}

/// A key out of a literal.
pub fn key(name: &str) -> Key {
    Key::try_from(name).expect("tests use keys that are some")
}

/// A value out of a literal.
pub fn text(value: &str) -> Value {
    Value::try_from(value.as_bytes().to_vec()).expect("tests use short values")
}

/// The text of an item.
pub fn value_of(item: &Item) -> String {
    let json = serde_json::to_value(item).expect("an item serializes");
    json["value"].as_str().expect("tests read text").to_owned()
}
