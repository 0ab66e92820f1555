//! Just enough of gRPC and HTTP/2, on one blocking connection.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

// Frames, flags and settings of HTTP/2 (RFC 9113 §6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_OR_ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: u8 = 4;
const DEFAULT_WINDOW: usize = 65_535;
const FRAME_BYTES_MAX: usize = 16_384;

/// What the server may send ahead.
const WINDOW: u32 = 1 << 30;

/// A call's id, with its next message; `None` at its end.
pub(crate) type GrpcMessage = (u32, Option<Vec<u8>>);

pub(crate) struct Grpc {
    stream: BufReader<TcpStream>,
    unsent: Vec<u8>,
    next_id: u32,
    /// The header with the token of `ETCD_LOAD_TOKEN`, if that is set.
    token: Vec<u8>,
    received: u32,
    /// What the connection may still send, and what each call may at first.
    window: usize,
    call_window: usize,
    calls: BTreeMap<u32, GrpcCall>,
    arrivals: VecDeque<GrpcMessage>,
}

#[derive(Default)]
struct GrpcCall {
    sent: usize,
    granted: usize,
    /// What has come since this end last widened the call's window.
    taken: usize,
    /// The beginning of a message.
    received: Vec<u8>,
}

/// A literal with incremental indexing (RFC 7541 §6.2.1).
fn token_header() -> io::Result<Vec<u8>> {
    let token = std::env::var("ETCD_LOAD_TOKEN").unwrap_or_default();
    match u8::try_from(token.len()) {
        Ok(0) => Ok(Vec::new()),
        Ok(length @ ..127) => Ok([b"\x40\x05token", &[length][..], token.as_bytes()].concat()),
        _ => Err(io::Error::other("ETCD_LOAD_TOKEN is too long")),
    }
}

impl Grpc {
    pub(crate) fn open(member: &str) -> io::Result<Self> {
        let stream = TcpStream::connect(member)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        stream.set_write_timeout(Some(Duration::from_secs(30)))?;
        let mut grpc = Self {
            stream: BufReader::with_capacity(256 * 1024, stream),
            unsent: b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            next_id: 1,
            token: token_header()?,
            received: 0,
            window: DEFAULT_WINDOW,
            call_window: DEFAULT_WINDOW,
            calls: BTreeMap::new(),
            arrivals: VecDeque::new(),
        };
        let window = WINDOW.to_be_bytes();
        grpc.frame(SETTINGS, 0, 0, &[[0, INITIAL_WINDOW_SIZE].as_slice(), &window].concat());
        grpc.frame(WINDOW_UPDATE, 0, 0, &window);
        Ok(grpc)
    }

    /// Begins a call, and returns its id.
    pub(crate) fn begin(&mut self, method: &str) -> u32 {
        let id = self.next_id;
        let path = format!("/etcdserverpb.{method}");
        self.next_id += 2;
        // POST, http, and then path and content-type by their indexes (RFC 7541, appendix A).
        let head = [0x83, 0x86, 0x04, length(path.as_bytes())[3]];
        let headers =
            [&head, path.as_bytes(), b"\x0f\x10\x10application/grpc", &self.token].concat();
        if self.token.len() > 1 {
            // As with Go's client, it is the first entry of the dynamic table from now on.
            self.token = vec![0x80 | 62];
        }
        self.frame(HEADERS, END_HEADERS, id, &headers);
        self.calls.insert(id, GrpcCall::default());
        id
    }

    /// Sends a message of a call, unless that has ended.
    pub(crate) fn send(&mut self, id: u32, message: &[u8], is_last: bool) -> io::Result<()> {
        let bytes = [[0].as_slice(), &length(message), message].concat();
        let mut rest = bytes.as_slice();
        while let Some(call) = self.calls.get_mut(&id).filter(|_| !rest.is_empty()) {
            let window = (self.call_window + call.granted).saturating_sub(call.sent);
            let count = rest.len().min(FRAME_BYTES_MAX).min(window).min(self.window);
            if count == 0 {
                self.read_frame()?;
                continue;
            }
            call.sent += count;
            self.window -= count;
            self.frame(DATA, u8::from(is_last && count == rest.len()), id, &rest[..count]);
            rest = &rest[count..];
        }
        Ok(())
    }

    /// Begins a call that has one request.
    pub(crate) fn call(&mut self, method: &str, request: &[u8]) -> io::Result<u32> {
        let id = self.begin(method);
        self.send(id, request, true).map(|()| id)
    }

    /// Makes such a call, while there is no other. `None` if it is refused.
    pub(crate) fn try_ask(&mut self, method: &str, request: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.call(method, request)?;
        let Some(response) = self.receive()?.1 else { return Ok(None) };
        self.receive().map(|_| Some(response))
    }

    pub(crate) fn ask(&mut self, method: &str, request: &[u8]) -> io::Result<Vec<u8>> {
        self.try_ask(method, request)?.ok_or_else(|| refused(method))
    }

    /// Keeps a call of each client outstanding. `next` gets a client's number and its last
    /// response, which is empty at first, and returns its next request.
    pub(crate) fn ask_all(
        &mut self,
        method: &str,
        clients: usize,
        mut next: impl FnMut(usize, &[u8]) -> Option<Vec<u8>>,
    ) -> io::Result<()> {
        let mut idle: Vec<_> = (0..clients).map(|client| (client, Vec::new())).collect();
        let mut calls = BTreeMap::new();
        loop {
            for (client, response) in idle.drain(..) {
                if let Some(request) = next(client, &response) {
                    calls.insert(self.call(method, &request)?, client);
                }
            }
            if self.calls.is_empty() && self.arrivals.is_empty() {
                return Ok(());
            }
            let (id, response) = self.receive()?;
            if let Some(client) = calls.remove(&id) {
                idle.push((client, response.ok_or_else(|| refused(method))?));
            }
        }
    }

    /// What arrives next, of any call.
    pub(crate) fn receive(&mut self) -> io::Result<GrpcMessage> {
        loop {
            match self.arrivals.pop_front() {
                Some(arrival) => return Ok(arrival),
                None => self.read_frame()?,
            }
        }
    }

    /// Waits until [`Self::receive`] has so many arrivals to return.
    pub(crate) fn read_ahead(&mut self, arrivals: usize) -> io::Result<()> {
        while self.arrivals.len() < arrivals {
            self.read_frame()?;
        }
        Ok(())
    }

    /// The next message of streams that must not end.
    pub(crate) fn next_message(&mut self) -> io::Result<Vec<u8>> {
        self.receive()?.1.ok_or_else(|| io::Error::other("the server ended a stream"))
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.stream.get_mut().write_all(&std::mem::take(&mut self.unsent))
    }

    fn frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        for part in [&length(payload)[1..], &[kind, flags], &id.to_be_bytes(), payload] {
            self.unsent.extend_from_slice(part);
        }
    }

    fn read_frame(&mut self) -> io::Result<()> {
        if self.stream.buffer().is_empty() {
            self.flush()?;
        }
        let mut head = [0; 9];
        self.stream.read_exact(&mut head)?;
        let [high, middle, low, kind, flags, id @ ..] = head;
        let id = u32::from_be_bytes(id);
        let bytes = u32::from_be_bytes([0, high, middle, low]);
        let mut payload = vec![0; bytes as usize];
        self.stream.read_exact(&mut payload)?;
        match (kind, flags & END_OR_ACK) {
            (DATA, _) => {
                self.received += bytes;
                self.on_data(id, &payload);
            }
            (HEADERS, END_OR_ACK) | (RST_STREAM, _) => {
                self.arrivals.extend(self.calls.remove(&id).map(|_| (id, None)));
            }
            (SETTINGS, 0) => {
                let window =
                    payload.chunks(6).find_map(|it| it.strip_prefix(&[0, INITIAL_WINDOW_SIZE]));
                self.call_window = window.map_or(self.call_window, big_endian);
                self.frame(SETTINGS, END_OR_ACK, 0, &[]);
            }
            (WINDOW_UPDATE, _) if id == 0 => self.window += big_endian(&payload),
            (WINDOW_UPDATE, _) => {
                self.calls.entry(id).and_modify(|call| call.granted += big_endian(&payload));
            }
            (PING, 0) => self.frame(PING, END_OR_ACK, 0, &payload),
            (GOAWAY, _) => {
                let reason = String::from_utf8_lossy(payload.get(8..).unwrap_or_default());
                return Err(io::Error::other(format!("the server sent GOAWAY {reason}")));
            }
            _ => {}
        }
        Ok(())
    }

    fn on_data(&mut self, id: u32, data: &[u8]) {
        if self.received > WINDOW / 2 {
            let more = std::mem::take(&mut self.received);
            self.frame(WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        }
        let Some(GrpcCall { received, taken, .. }) = self.calls.get_mut(&id) else { return };
        received.extend_from_slice(data);
        let mut rest = received.as_slice();
        // A flag and a length stand before each message.
        while let Some(message) = rest.get(1..5).and_then(|it| rest.split_off(..5 + big_endian(it)))
        {
            self.arrivals.push_back((id, Some(message[5..].to_vec())));
        }
        received.drain(..received.len() - rest.len());
        *taken += data.len();
        if *taken > WINDOW as usize / 2 {
            *taken -= WINDOW as usize / 2;
            self.frame(WINDOW_UPDATE, 0, id, &(WINDOW / 2).to_be_bytes());
        }
    }
}

fn refused(method: &str) -> io::Error {
    io::Error::other(format!("the server refused {method}"))
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).expect("requests are short").to_be_bytes()
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}
