//! Splits long frames into fragments, so that short messages can pass between them on a slow link.
//!
//! The payload of a [`Kind::Fragment`] is one byte, which is 1 in the last fragment and otherwise
//! 0, and then the next bytes of the long frame. A link carries one fragmented frame at a time.
//!
//! An interrupted transfer is not resumed. A new leader or feeder (a member that relays the log to
//! an observer) sends an unfinished entry from its start, as does the leader when it promotes an
//! observer. A member that has just connected confirms reads only after its first batch of entries.

use distdb_protocol::sizes::FRAME_BYTES_MAX;

use crate::peer::frame::{self, FrameError, Kind, LENGTH_BYTES};

/// Appends to `out` a fragment frame that carries `bytes`, the next part of a long frame.
pub fn encode(bytes: &[u8], is_last: bool, out: &mut Vec<u8>) {
    frame::encode_with(Kind::Fragment, out, |out| {
        out.push(u8::from(is_last));
        out.extend_from_slice(bytes);
    });
}

/// Collects the fragments that arrive on a link, until they form a complete frame.
///
/// Invariant: the buffer never exceeds the maximum length of a frame.
#[derive(Debug, Default)]
pub struct Reassembly {
    bytes: Vec<u8>,
}

impl Reassembly {
    /// Whether a frame is partly received, so that more fragments are expected.
    pub fn is_begun(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// Adds the payload of a fragment. After the last fragment, returns the complete frame's bytes.
    ///
    /// # Errors
    ///
    /// The payload is invalid, or the fragments are longer than a frame may be.
    pub fn add(&mut self, payload: &[u8]) -> Result<Option<Vec<u8>>, FrameError> {
        let [is_last @ (0 | 1), bytes @ ..] = payload else { return Err(FrameError::Payload) };
        let length = self.bytes.len() + bytes.len();
        if length > LENGTH_BYTES + FRAME_BYTES_MAX {
            return Err(FrameError::Length(length));
        }
        self.bytes.extend_from_slice(bytes);
        Ok((*is_last == 1).then(|| std::mem::take(&mut self.bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_pinned() {
        let mut out = Vec::new();
        encode(b"ab", false, &mut out);
        encode(b"c", true, &mut out);
        let without_checksums = [&out[..4], &out[8..17], &out[21..]].concat();
        assert_eq!(without_checksums, b"\x09\0\0\0\x01\x08\0ab\x08\0\0\0\x01\x08\x01c");
    }

    #[test]
    fn the_last_fragment_returns_all_and_begins_the_next_frame() {
        let mut reassembly = Reassembly::default();
        assert_eq!(reassembly.add(b"\0ab"), Ok(None));
        assert!(reassembly.is_begun());
        assert_eq!(reassembly.add(b"\x01c"), Ok(Some(b"abc".to_vec())));
        assert!(!reassembly.is_begun());
        assert_eq!(reassembly.add(b"\x01d"), Ok(Some(b"d".to_vec())));
    }

    #[test]
    fn invalid_and_endless_fragments_are_refused() {
        let mut reassembly = Reassembly::default();
        let longest = LENGTH_BYTES + FRAME_BYTES_MAX;
        assert_eq!(reassembly.add(b""), Err(FrameError::Payload));
        assert_eq!(reassembly.add(b"\x02a"), Err(FrameError::Payload));
        assert_eq!(reassembly.add(&vec![0; 1 + longest]), Ok(None));
        assert_eq!(reassembly.add(b"\x01a"), Err(FrameError::Length(longest + 1)));
    }
}
