//! Fuzzes the decoding of peer frames and their contents.

use common::cluster::hello::{HELLO_BYTES_MAX, Hello, Received, Refused, Relation};
use common::cluster::joining::{Application, Decision};
use common::node::Message;
use common::peer::fragment::Reassembly;
use common::peer::frame::{self, Frame, FrameError, Kind};
use distdb_protocol::sizes::FRAME_BYTES_MAX;

use crate::{allocation, sealed};

/// What a message takes in memory for each of its bytes, and beside them: a vector is made for up
/// to a mebibyte of what it says that it holds before any of it is read.
const BYTES_PER_BYTE: usize = 256;
const BYTES_BESIDE: usize = 4 * 1024 * 1024;

/// Reads `bytes` as a stream, and as what is inside a frame of the kind that they begin with.
pub fn run(bytes: &[u8]) {
    stream(bytes, FRAME_BYTES_MAX);
    stream(bytes, HELLO_BYTES_MAX);
    if let Some((kind, payload)) = bytes.split_first() {
        stream(&sealed::peer_frame(kind % 9, payload), FRAME_BYTES_MAX);
    }
}

fn stream(mut bytes: &[u8], bytes_max: usize) {
    let mut reassembly = Reassembly::default();
    while let Ok(Some(frame)) = frame::decode(bytes, bytes_max) {
        let (this, rest) = bytes.split_at(frame.length);
        assert_eq!(frame::decode(&this[..this.len() - 1], bytes_max), Ok(None), "half a frame");
        let budget = BYTES_BESIDE + BYTES_PER_BYTE * this.len();
        match frame.kind {
            Kind::Message => message(&frame, budget),
            Kind::Hello => hello(&frame, budget),
            Kind::Refused => json::<Refused>(&frame, budget),
            Kind::Received => json::<Received>(&frame, budget),
            Kind::Decision => json::<Decision>(&frame, budget),
            Kind::Application => json::<Application>(&frame, budget),
            Kind::Clock => drop(allocation::within(budget, || frame.stamp())),
            Kind::Report => drop(frame.json::<distdb_protocol::ops::cluster::Report>()),
            Kind::Agent => {} // Its types are the daemon's.
            Kind::Fragment => drop(reassembly.add(frame.payload)),
        }
        bytes = rest;
    }
}

fn message(frame: &Frame<'_>, budget: usize) {
    let read = allocation::within(budget, || frame.message::<Message>());
    if let Ok(message) = read {
        let mut bytes = Vec::new();
        frame::encode(&message, &mut bytes);
        let again = frame::decode(&bytes, FRAME_BYTES_MAX).expect("sound").expect("whole");
        assert!(again.payload.len() <= frame.payload.len(), "the same in more bytes");
        assert_eq!(again.message(), Ok(message));
    }
}

fn hello(frame: &Frame<'_>, budget: usize) {
    if let Ok(hello) = allocation::within(budget, || frame.json::<Hello>()) {
        let _ = hello.check(&hello, Relation::Member(hello.keys));
        let mut bytes = Vec::new();
        frame::encode_json(Kind::Hello, &hello, &mut bytes);
        assert_eq!(json_of::<Hello>(&bytes), Ok(hello));
    }
}

fn json<T>(frame: &Frame<'_>, budget: usize)
where
    T: serde::Serialize + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug,
{
    if let Ok(value) = allocation::within(budget, || frame.json::<T>()) {
        let mut bytes = Vec::new();
        frame::encode_json(frame.kind, &value, &mut bytes);
        assert_eq!(json_of::<T>(&bytes), Ok(value));
    }
}

fn json_of<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, FrameError> {
    frame::decode(bytes, FRAME_BYTES_MAX).expect("sound").expect("whole").json()
}
