//! A client's connection: one task reads its lines, and another writes what the driver could not
//! write at once.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use common::identity::NodeName;
use common::ops::OUTSTANDING_MAX;
use common::ops::failure::{ErrorCode, Failure};
use common::ops::line::LineError;
use common::ops::reply::Header;
use common::ops::request::{Call, Request};
use common::ops::status::PeerCredentials;
use common::protocol::RequestId;
use common::sizes::LINE_BYTES_MAX;
use tokio::io::{AsyncReadExt, Interest, Ready};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedReadHalf;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_util::task::TaskTracker;

use crate::control::ClientInput;
use crate::control::clients::Client;
use crate::control::flow::Flow;
use crate::control::incoming::Incoming;
use crate::control::outlet::{Outgoing, Outlet};
use crate::control::room::{Room, Taken, unless_wanted};

/// The memory for a request beyond its line, in all tables.
const REQUEST_BYTES: usize = 1024;

/// How long a request without a timeout waits for room.
const ROOM_TIME_MAX: Duration = Duration::from_secs(5);

/// How often to check whether a client that has finished sending still reads.
const HANGUP_POLL: Duration = Duration::from_secs(1);

/// After a connection was closed for reading: how long the client has to read its answers.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(1);

/// Serves a client until it disconnects. A panic ends only this connection.
pub(super) fn serve(
    stream: UnixStream,
    slot: OwnedSemaphorePermit,
    connection: u64,
    node: NodeName,
    inputs: mpsc::Sender<ClientInput>,
    room: Arc<Room>,
    tasks: &TaskTracker,
) -> impl Future<Output = ()> + use<> {
    let credentials = credentials(&stream);
    tracing::debug!(connection, ?credentials, "client connected");
    let (read_half, write_half) = stream.into_split();
    let flow = Arc::new(Flow::new(&room, slot));
    let (outlet, writer) = Outlet::new(write_half, Arc::clone(&flow));
    let tasks = tasks.clone();
    async move {
        let client = Client::new(outlet.clone(), Arc::clone(&flow), credentials);
        if inputs.send(ClientInput::Opened { connection, client }).await.is_err() {
            return; // The process ends.
        }
        tasks.spawn(writer.run());
        let reader = Reader {
            stream: read_half,
            connection,
            node,
            sequence: 0,
            outlet,
            inputs: inputs.clone(),
            flow: Arc::clone(&flow),
            room,
        };
        let broken = flow.broken.clone();
        let reading = tokio::spawn(async move {
            tokio::select! {
                () = broken.cancelled() => {}
                () = reader.run() => {}
            }
        });
        if let Err(error) = reading.await {
            tracing::error!(connection, %error, "a connection failed");
        }
        let _ = inputs.send(ClientInput::Closed { connection }).await;
    }
}

/// `SO_PEERCRED`: the credentials at the time of connecting.
fn credentials(stream: &UnixStream) -> Option<PeerCredentials> {
    let cred = stream.peer_cred().ok()?;
    Some(PeerCredentials { uid: cred.uid(), gid: cred.gid(), pid: cred.pid().unwrap_or(0) })
}

struct Reader {
    stream: OwnedReadHalf,
    connection: u64,
    node: NodeName,
    sequence: u64,
    outlet: Outlet,
    inputs: mpsc::Sender<ClientInput>,
    flow: Arc<Flow>,
    room: Arc<Room>,
}

/// Whether to go on reading the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Read,
    /// The client has finished sending.
    Finish,
    Close,
    /// The client has disconnected.
    Leave,
}

impl Reader {
    async fn run(mut self) {
        // Frees the buffer before waiting for anything.
        match self.read_lines().await {
            Next::Read | Next::Leave => {}
            Next::Finish => self.finish().await,
            Next::Close => self.close().await,
        }
    }

    /// Reads until the client stops sending, or is not allowed to continue.
    async fn read_lines(&mut self) -> Next {
        let mut incoming = Incoming::default();
        loop {
            let next = self.take_lines(&mut incoming).await;
            if next != Next::Read {
                return next;
            }
            if incoming.bytes.len() > LINE_BYTES_MAX {
                self.refuse(Failure::bad_request(
                    "line is longer than the limit of 4,194,304 bytes",
                ));
                return Next::Close;
            }
            incoming.make_room(&self.room).await;
            let Incoming { bytes, place, .. } = &mut incoming;
            match unless_wanted(place.as_ref(), pin!(self.stream.read_buf(bytes))).await {
                None => return self.give_way(),
                Some(Ok(0)) if incoming.bytes.is_empty() => return Next::Finish,
                // The last line may lack its newline.
                Some(Ok(0)) => incoming.bytes.push(b'\n'),
                Some(Ok(_)) => {}
                Some(Err(_)) => return Next::Leave,
            }
        }
    }

    /// Handles all complete lines.
    async fn take_lines(&mut self, incoming: &mut Incoming) -> Next {
        let Incoming { bytes, searched, place } = incoming;
        let mut taken = 0;
        while let Some(at) = memchr::memchr(b'\n', &bytes[*searched..]) {
            let line = &bytes[taken..*searched + at];
            taken += line.len() + 1;
            *searched = taken;
            let next = unless_wanted(place.as_ref(), pin!(self.on_line(line))).await;
            match next {
                Some(Next::Read) => {}
                Some(next) => return next,
                None => return self.give_way(),
            }
        }
        bytes.drain(..taken);
        *searched = bytes.len();
        Next::Read
    }

    /// Other clients need the place of this long line.
    fn give_way(&self) -> Next {
        self.refuse(overloaded(
            "a large request arrived too slowly while other clients were waiting",
        ));
        Next::Close
    }

    async fn on_line(&mut self, line: &[u8]) -> Next {
        if line.len() > LINE_BYTES_MAX {
            self.refuse(Failure::bad_request("line is longer than the limit of 4,194,304 bytes"));
            return Next::Close;
        }
        let call = match Call::parse(line) {
            Ok(call) => call,
            Err(error) => {
                let LineError { id, failure, close } = *error;
                // Who does not read the refusals can't add to them.
                self.until(|flow| flow.unread.allows(flow.unread.bytes())).await;
                self.reply(Outgoing::Reply(id, self.header(), Err(failure)));
                return if close { Next::Close } else { self.leave_room().await };
            }
        };
        let is_last = self.flow.outstanding.load(Ordering::Relaxed) + 1 >= OUTSTANDING_MAX;
        if is_last && matches!(call.request, Request::Watch { .. }) {
            // It may last forever, and there would be no room for the request that cancels it.
            let failure = overloaded("this connection has too many open watches and requests");
            self.reply(Outgoing::Reply(call.id, self.header(), Err(failure)));
            return self.leave_room().await;
        }
        let Some(taken) = self.find_room(line, &call).await else {
            let failure = overloaded("this node has reached its memory limit for client requests");
            self.reply(Outgoing::Reply(call.id, self.header(), Err(failure)));
            return self.leave_room().await;
        };
        let is_nameless = call.id.is_none();
        self.sequence += 1;
        let id = RequestId { connection: self.connection, sequence: self.sequence };
        self.flow.outstanding.fetch_add(1, Ordering::Relaxed);
        self.flow.nameless.fetch_add(usize::from(is_nameless), Ordering::Relaxed);
        if call.request.tells() {
            self.flow.ask(call.request.is_local());
        }
        if self.inputs.send(ClientInput::Request { id, call, taken }).await.is_err() {
            return Next::Close;
        }
        if is_nameless {
            self.until(|flow| flow.nameless.load(Ordering::Relaxed) == 0).await;
        }
        self.leave_room().await
    }

    /// Takes room for a request. If there is not enough, waits until other requests of the
    /// connection are answered.
    async fn find_room(&self, line: &[u8], call: &Call) -> Option<Taken> {
        if call.request.tells() {
            let is_local = call.request.is_local();
            self.until(|flow| flow.may_tell(is_local)).await;
        }
        let list = if call.request.lists() {
            let patience = call.timeout.unwrap_or(ROOM_TIME_MAX);
            Some(tokio::time::timeout(patience, self.room.list()).await.ok()?)
        } else {
            None
        };
        let bytes = line.len() + REQUEST_BYTES;
        let mut has_room = self.flow.asked.take(bytes);
        if !has_room {
            let taken = self.until(|flow| {
                has_room = flow.asked.take(bytes);
                has_room || flow.outstanding.load(Ordering::Relaxed) == 0
            });
            let _ = tokio::time::timeout(ROOM_TIME_MAX, taken).await;
        }
        has_room.then_some(Taken { bytes, list })
    }

    /// Waits until there are fewer unanswered requests than allowed.
    async fn leave_room(&self) -> Next {
        self.until(|flow| flow.outstanding.load(Ordering::Relaxed) < OUTSTANDING_MAX).await;
        Next::Read
    }

    /// Every wait of the reader goes through here, so none outlasts the client.
    async fn until(&self, mut is_so: impl FnMut(&Flow) -> bool) {
        while !is_so(&self.flow) {
            tokio::select! {
                biased;
                () = self.flow.written.notified() => {}
                () = self.hangup() => self.flow.broken.cancel(),
            }
        }
    }

    /// Returns when the client has closed both directions.
    async fn hangup(&self) {
        // Unlike `READABLE`, this waits for the end of the input even if lines are still unread.
        let _ = self.stream.ready(Interest::PRIORITY).await;
        loop {
            tokio::time::sleep(HANGUP_POLL).await;
            if self.stream.ready(Interest::WRITABLE).await.is_ok_and(Ready::is_write_closed) {
                return;
            }
        }
    }

    fn header(&self) -> Header {
        Header::of(self.node.clone())
    }

    fn refuse(&self, failure: Failure) {
        self.reply(Outgoing::Reply(None, self.header(), Err(failure)));
    }

    fn reply(&self, line: Outgoing) {
        self.flow.outstanding.fetch_add(1, Ordering::Relaxed);
        let Outgoing::Reply(id, ..) = &line else { return };
        self.flow.nameless.fetch_add(usize::from(id.is_none()), Ordering::Relaxed);
        self.outlet.push(line);
    }

    /// The client has finished sending: its requests are answered, then the connection ends. A
    /// watch goes on as long as the client reads.
    async fn finish(&self) {
        self.until(|flow| flow.outstanding.load(Ordering::Relaxed) == 0).await;
    }

    /// Answers the earlier requests, but reads nothing more, and soon ends all watches. The client
    /// must read everything in time. If not, it is disconnected, since it would take up room and a
    /// descriptor forever.
    async fn close(&self) {
        let is_written = |flow: &Flow| flow.outstanding.load(Ordering::Relaxed) == 0;
        let _ = tokio::time::timeout(CLOSE_TIME_MAX, self.until(is_written)).await;
        if let Err(error) = self.outlet.end() {
            tracing::warn!(self.connection, %error, "can't close a connection");
        }
    }
}

fn overloaded(message: &str) -> Failure {
    Failure::new(ErrorCode::Overloaded, message).retry_after_ms(100)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::sync::Semaphore;

    use super::*;

    /// Long enough to see that nothing more arrives.
    const QUIET: Duration = Duration::from_millis(50);

    /// A client's end, the driver's inputs from it, and the room that it takes.
    fn connect(slots: &Arc<Semaphore>) -> (UnixStream, mpsc::Receiver<ClientInput>, Arc<Room>) {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let slot = Arc::clone(slots).try_acquire_owned().expect("it is free");
        let (inputs, driver) = mpsc::channel(1_000);
        let (node, room) = ("node1".parse().expect("a name"), Arc::<Room>::default());
        tokio::spawn(serve(ours, slot, 1, node, inputs, Arc::clone(&room), &TaskTracker::new()));
        (theirs, driver, room)
    }

    /// If answers may be long, a client that may not read them gets only as many requests accepted
    /// as it has room for.
    #[tokio::test]
    async fn what_may_be_told_at_length_is_asked_a_few_at_a_time() {
        for op in [
            "\"status\"",
            "\"members\"",
            "\"modes\"",
            "\"explain\"",
            "\"leader\",\"name\":\"l\"",
            "\"mode_set\",\"prefix\":\"c/\",\"mode\":\"causal\"",
        ] {
            let (mut theirs, mut driver, ..) = connect(&Arc::new(Semaphore::new(1)));
            for id in 1..=100 {
                let line = format!("{{\"id\":{id},\"op\":{op}}}\n");
                theirs.write_all(line.as_bytes()).await.expect("it is read");
            }
            let mut asked = Vec::new();
            while let Ok(input) = tokio::time::timeout(QUIET, driver.recv()).await {
                asked.extend(input);
            }
            assert!((2..10).contains(&asked.len()), "{op}: {}", asked.len());
        }
    }

    /// A client whose requests are no longer read, and that does not read its answers, is soon
    /// disconnected: it must not take up room, or the place of another.
    #[tokio::test]
    async fn who_is_closed_holds_nothing() {
        let slots = Arc::new(Semaphore::new(1));
        let (mut theirs, mut driver, room) = connect(&slots);
        let opened = driver.recv().await;
        // The answer is too long for the socket's buffer.
        let unknown = format!("{{\"id\":\"{}\",\"op\":\"?\"}}\n", "x".repeat(1_000));
        theirs.write_all(unknown.repeat(1_000).as_bytes()).await.expect("it is read");
        theirs.write_all(b"?\n").await.expect("it is read");
        let closed = driver.recv().await;
        assert!(matches!(closed, Some(ClientInput::Closed { connection: 1 })), "{closed:?}");
        assert!(room.unread_bytes() > 0, "the client does not read");
        drop(opened);
        let freed = tokio::time::timeout(CLOSE_TIME_MAX, slots.acquire()).await;
        assert!(freed.is_ok(), "its socket is still there");
        assert_eq!(room.unread_bytes(), 0);
    }
}
