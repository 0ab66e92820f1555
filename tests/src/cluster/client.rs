//! A client of one daemon: one connection of the library to its control socket. It never retries,
//! so that a test sees each answer as the daemon gave it.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use common::key::Key;
use common::ops::admin::Sync;
use common::ops::condition::Condition;
use common::ops::failure::Failure;
use common::ops::keys::Selection;
use common::ops::reply::{self, Delete, Get, Header, Item, ReplyLine, Synced, Waited};
use common::ops::request::{Call, Request};
use common::ops::status::Status;
use common::value::Value;
use distdb_client::raw::{Channel, Connection, Lost};
use serde::de::DeserializeOwned;

/// No daemon that is well leaves a request alone for so long, however busy the machine is.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

/// What came of a request: a result, or what the node says of it.
pub type Outcome<R> = Result<R, Failure>;

/// A connection. Any trouble with it is the test's end, unless the method is one that tries.
#[derive(Debug)]
pub struct Client {
    connection: Connection,
    patience: Duration,
}

impl Client {
    /// Connects to a socket that is there.
    pub fn connect(socket: &Path) -> io::Result<Self> {
        Self::connect_with(socket, ANSWER_TIME_MAX)
    }

    /// The same, for who waits up to `patience` for an answer.
    pub fn connect_with(socket: &Path, patience: Duration) -> io::Result<Self> {
        let stream = UnixStream::connect(socket)?;
        stream.set_nonblocking(true)?;
        Ok(Self { connection: Connection::new(stream, socket), patience })
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) {
        self.try_send(bytes).expect("the daemon reads");
    }

    /// The same, where the daemon may hang up.
    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.connection.send(bytes, Instant::now() + self.patience).map_err(|(lost, _)| to_io(lost))
    }

    /// Says that nothing more will be sent.
    pub fn finish(&mut self) {
        self.connection.stream().shutdown(Shutdown::Write).expect("connected");
    }

    /// The next line; none when the daemon has closed the connection.
    pub fn line(&mut self) -> Option<String> {
        self.receive().ok().map(|line| String::from_utf8_lossy(&line).into_owned())
    }

    fn receive(&mut self) -> Result<Vec<u8>, Lost> {
        self.connection.receive(Some(Instant::now() + self.patience))
    }

    /// All that is left to read.
    pub fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        loop {
            match self.receive() {
                Ok(line) => rest.extend(line.into_iter().chain([b'\n'])),
                Err(Lost::Closed) => return rest,
                Err(lost) => panic!("the daemon did not close the connection: {lost:?}"),
            }
        }
    }

    /// Asks, and waits for the answer.
    pub fn ask<R: DeserializeOwned>(&mut self, request: Request) -> Outcome<R> {
        self.try_ask(&Call::new(request)).expect("an answer")
    }

    /// The same, where the daemon may end or stand still at any time.
    ///
    /// # Errors
    ///
    /// No answer came, and none must be waited for on this connection. Whether the request takes
    /// effect is unknown.
    pub fn try_ask<R: DeserializeOwned>(&mut self, call: &Call) -> io::Result<Outcome<R>> {
        Ok(self.try_ask_all(call)?.1)
    }

    /// The same, with the header of the answer.
    ///
    /// # Errors
    ///
    /// As [`Client::try_ask`].
    pub fn try_ask_all<R: DeserializeOwned>(
        &mut self,
        call: &Call,
    ) -> io::Result<(Header, Outcome<R>)> {
        self.try_send(&call.to_line())?;
        let line = String::from_utf8(self.receive().map_err(to_io)?).expect("JSON is UTF-8");
        let reply: ReplyLine<R> = serde_json::from_str(&line).expect(&line);
        let outcome = match (reply.result, reply.error) {
            (Some(result), None) => Ok(result),
            (None, Some(failure)) => Err(failure),
            (Some(_), Some(_)) | (None, None) => panic!("neither result nor error: {line}"),
        };
        Ok((reply.header, outcome))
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

fn to_io(lost: Lost) -> io::Error {
    if lost == Lost::TimedOut { io::ErrorKind::WouldBlock } else { io::ErrorKind::UnexpectedEof }
        .into()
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
