//! The frames of the peer protocol: `u32 length, u32 crc, u8 version, u8 kind, payload`. Numbers
//! are little-endian. The length and the CRC-32 each cover everything that follows them.

use distdb_protocol::ops::backup::LastBackup;
use distdb_protocol::sizes::FRAME_BYTES_MAX;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The version of the frames' layout.
const VERSION: u8 = 1;

pub(super) const LENGTH_BYTES: usize = 4;
/// The bytes between a frame's length and its payload: the CRC, the version and the kind.
const HEAD_BYTES: usize = 6;

/// The type of a frame's payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// The handshake that each side sends first on a peer connection: a
    /// [`crate::cluster::hello::Hello`] in JSON.
    Hello = 0,
    /// The rejection of a peer's handshake: a [`crate::cluster::hello::Refused`] in JSON.
    Refused = 1,
    /// A protocol message between two nodes: a [`crate::node::Message`], encoded with postcard.
    Message = 2,
    /// The confirmation that a snapshot has arrived and is on the disk: a
    /// [`crate::cluster::hello::Received`] in JSON.
    Received = 3,
    /// The sender's Lamport clock, encoded with postcard. It applies to the message frames after
    /// this one.
    ///
    /// A cluster in broadcast mode has no log to record its last backup in, so it piggybacks a
    /// [`LastBackup`] after the clock.
    Clock = 4,
    /// The answer to a node's request to join: a [`crate::cluster::joining::Decision`] in JSON.
    Decision = 5,
    /// A node's request to join the cluster: a [`crate::cluster::joining::Application`] in JSON.
    Application = 6,
    /// A node's diagnostics, for a bug report: a [`distdb_protocol::ops::cluster::Report`] in JSON.
    Report = 7,
    /// A part of a long frame; see [`crate::peer::fragment`].
    Fragment = 8,
    /// The first frame that an agent (a daemon that holds no keys) sends to a member, or the
    /// member's answer. Both are JSON.
    Agent = 9,
}

/// The reason why a frame is invalid. The connection can't be used afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame's length is above the limit, or too short for a frame's header.
    #[error("a frame with an invalid length of {0} bytes")]
    Length(usize),
    /// The checksum is wrong.
    #[error("a frame with a wrong checksum")]
    Checksum,
    /// This node does not know the frame's layout version.
    #[error("a frame of unsupported version {0}")]
    Version(u8),
    /// This node does not know the frame's kind, or expected another kind.
    #[error("a frame of unknown kind {0}")]
    Kind(u8),
    /// The payload can't be decoded as the frame's kind requires.
    #[error("a frame with a malformed payload")]
    Payload,
}

/// A decoded frame, whose payload borrows from the receive buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: Kind,
    pub payload: &'a [u8],
    /// The length of the whole frame, in bytes.
    pub length: usize,
}

/// Appends a frame with `message` in postcard.
pub fn encode<M: Serialize>(message: &M, out: &mut Vec<u8>) {
    encode_with(Kind::Message, out, |out| {
        *out =
            postcard::to_io(message, std::mem::take(out)).expect("a message has no unsized part");
    });
}

/// Appends a frame with the sender's Lamport clock.
pub fn encode_clock(clock: u64, out: &mut Vec<u8>) {
    encode_stamp(clock, None, out);
}

/// Appends a `Clock` frame with the sender's Lamport clock, as [`encode_clock`] does. The frame
/// also carries `backup`, the cluster's most recent backup as far as the sender knows.
pub fn encode_stamp(clock: u64, backup: Option<LastBackup>, out: &mut Vec<u8>) {
    encode_with(Kind::Clock, out, |out| {
        let bytes = std::mem::take(out);
        *out = match backup {
            Some(backup) => postcard::to_io(&(clock, backup), bytes),
            None => postcard::to_io(&clock, bytes),
        }
        .expect("numbers have no unsized part");
    });
}

/// A probe that a node sends to a peer, to measure their link's round-trip time and to report the
/// speed of its own disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    /// The sender's clock in microseconds. Its origin is arbitrary, so only the sender can
    /// interpret it.
    pub sent_us: u64,
    /// An echo of the last pulse that came from the other side: that pulse's `sent_us`, and how
    /// many microseconds ago it arrived here. The other side computes the round-trip time from the
    /// two. `None` if there is no pulse to echo.
    pub echo_us: Option<(u64, u64)>,
    /// How long the sender's disk takes to sync.
    pub sync_ms: u64,
}

/// The payload prefix that marks a `Clock` frame as a [`Pulse`] (a latency probe) rather than a
/// Lamport clock. It is the clock value 0, followed by an invalid varint.
const PULSE_MARK: [u8; 12] = *b"\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff";

/// Appends a `Clock` frame that carries a [`Pulse`].
pub fn encode_pulse(pulse: &Pulse, out: &mut Vec<u8>) {
    encode_with(Kind::Clock, out, |out| {
        out.extend(PULSE_MARK);
        out.extend(postcard::to_stdvec(pulse).expect("numbers have no unsized part"));
    });
}

/// Appends a frame with `message` in JSON.
pub fn encode_json<M: Serialize>(kind: Kind, message: &M, out: &mut Vec<u8>) {
    encode_with(kind, out, |out| {
        serde_json::to_writer(out, message).expect("strings and numbers serialize");
    });
}

pub(super) fn encode_with(kind: Kind, out: &mut Vec<u8>, payload: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; LENGTH_BYTES + 4]);
    out.extend([VERSION, kind as u8]);
    payload(out);
    let length = out.len() - start - LENGTH_BYTES;
    assert!(length <= FRAME_BYTES_MAX, "a message of {length} bytes was built");
    let checked = start + LENGTH_BYTES + 4;
    let crc = crc32fast::hash(&out[checked..]);
    let length = u32::try_from(length).expect("below the bound");
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    out[start + LENGTH_BYTES..checked].copy_from_slice(&crc.to_le_bytes());
}

/// Decodes the frame at the start of `buffer`. Returns `None` if more bytes are needed.
///
/// # Errors
///
/// The frame is invalid or longer than `bytes_max`. The bytes after it can't be decoded either.
pub fn decode(buffer: &[u8], bytes_max: usize) -> Result<Option<Frame<'_>>, FrameError> {
    let Some((length, rest)) = buffer.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if !(HEAD_BYTES..=bytes_max).contains(&length) {
        return Err(FrameError::Length(length));
    }
    let Some(body) = rest.get(..length) else { return Ok(None) };
    let (crc, checked) = body.split_first_chunk::<4>().ok_or(FrameError::Length(length))?;
    if crc32fast::hash(checked) != u32::from_le_bytes(*crc) {
        return Err(FrameError::Checksum);
    }
    let [version, kind, payload @ ..] = checked else {
        return Err(FrameError::Length(length));
    };
    if *version != VERSION {
        return Err(FrameError::Version(*version));
    }
    let kind = match kind {
        0 => Kind::Hello,
        1 => Kind::Refused,
        2 => Kind::Message,
        3 => Kind::Received,
        4 => Kind::Clock,
        5 => Kind::Decision,
        6 => Kind::Application,
        7 => Kind::Report,
        8 => Kind::Fragment,
        9 => Kind::Agent,
        other => return Err(FrameError::Kind(*other)),
    };
    Ok(Some(Frame { kind, payload, length: LENGTH_BYTES + length }))
}

impl Frame<'_> {
    /// Decodes the payload as a message in postcard.
    ///
    /// # Errors
    ///
    /// [`FrameError::Payload`] if the payload is malformed.
    pub fn message<M: DeserializeOwned>(&self) -> Result<M, FrameError> {
        postcard::from_bytes(self.payload).map_err(|_| FrameError::Payload)
    }

    /// Decodes a `Clock` frame: the Lamport clock, and the last backup if one follows it.
    ///
    /// # Errors
    ///
    /// [`FrameError::Payload`] if the clock is invalid.
    pub fn stamp(&self) -> Result<(u64, Option<LastBackup>), FrameError> {
        let (clock, rest) =
            postcard::take_from_bytes(self.payload).map_err(|_| FrameError::Payload)?;
        Ok((clock, postcard::from_bytes(rest).ok()))
    }

    /// Decodes a `Clock` frame as a [`Pulse`], a probe that measures the link's round-trip time.
    /// `None` if the frame is an ordinary clock value, or malformed.
    pub fn pulse(&self) -> Option<Pulse> {
        postcard::from_bytes(self.payload.strip_prefix(&PULSE_MARK)?).ok()
    }

    /// Decodes the payload as JSON.
    ///
    /// # Errors
    ///
    /// [`FrameError::Payload`] if the payload is malformed.
    pub fn json<M: DeserializeOwned>(&self) -> Result<M, FrameError> {
        serde_json::from_slice(self.payload).map_err(|_| FrameError::Payload)
    }

    /// Decodes the payload as JSON, after checking that the frame is of the expected `kind`.
    ///
    /// # Errors
    ///
    /// [`FrameError::Kind`] for another kind, or [`FrameError::Payload`] for a malformed payload.
    pub fn json_of<M: DeserializeOwned>(&self, kind: Kind) -> Result<M, FrameError> {
        if self.kind == kind { self.json() } else { Err(FrameError::Kind(self.kind as u8)) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_frame_is_read_once_it_is_whole() {
        let mut bytes = Vec::new();
        encode(&(1_u8, "abc"), &mut bytes);
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length], FRAME_BYTES_MAX), Ok(None), "length {length}");
        }
        let frame = decode(&bytes, FRAME_BYTES_MAX).expect("sound").expect("whole");
        assert_eq!(frame.length, bytes.len());
        assert_eq!(frame.message(), Ok((1_u8, "abc".to_owned())));
    }

    /// P14: the process at a peer's address may be something else.
    #[test]
    fn a_request_of_http_is_no_frame() {
        let request = b"GET / HTTP/1.1\r\n\r\n";
        assert_eq!(decode(request, 4_096), Err(FrameError::Length(0x2054_4547)));
    }

    proptest! {
        #[test]
        fn any_bytes_are_survived(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            if let Ok(Some(frame)) = decode(&bytes, FRAME_BYTES_MAX) {
                let _ = frame.message::<crate::node::Message>();
            }
        }

        #[test]
        fn a_flipped_bit_is_noticed(payload: Vec<u8>, bit: prop::sample::Index) {
            let mut bytes = Vec::new();
            encode(&payload, &mut bytes);
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = decode(&bytes, FRAME_BYTES_MAX);
            prop_assert!(matches!(read, Err(_) | Ok(None)), "{read:?}");
        }
    }
}
