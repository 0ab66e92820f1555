//! Decodes the frames that arrive on a link, and reassembles those that arrive in fragments.

use bytes::{Buf, BytesMut};
use common::peer::fragment::Reassembly;
use common::peer::frame::{self, Frame, FrameError, Kind};
use distdb_protocol::sizes::FRAME_BYTES_MAX;

use crate::peers::LamportStampedMessages;

/// Decodes the frames that arrive from a peer, and collects their messages into a batch for the
/// event loop.
#[derive(Default)]
pub(super) struct PeerFrameDecoder {
    /// The messages decoded so far, with the sender's Lamport clock. The clock comes in a separate
    /// frame ahead of a message, so it must be kept across reads until that message is complete.
    stamped: LamportStampedMessages,
    /// The size of the frames of the messages in `stamped`.
    bytes: usize,
    reassembly: Reassembly,
}

impl PeerFrameDecoder {
    /// Decodes and removes all complete frames in `buffer`. Returns their messages and their size
    /// in bytes; `None` if no message is complete.
    pub(super) fn take(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<(LamportStampedMessages, usize)>, FrameError> {
        let mut taken = 0;
        while let Some(frame) = frame::decode(&buffer[taken..], FRAME_BYTES_MAX)? {
            if frame.kind != Kind::Fragment {
                self.add(&frame)?;
            } else if let Some(frames) = self.reassembly.add(frame.payload)? {
                self.add_reassembled(&frames)?;
            }
            taken += frame.length;
        }
        buffer.advance(taken);
        let has_messages = !self.stamped.messages.is_empty();
        Ok(has_messages
            .then(|| (std::mem::take(&mut self.stamped), std::mem::take(&mut self.bytes))))
    }

    /// Whether some fragments of a frame have arrived, but not all.
    pub(super) fn is_reassembling(&self) -> bool {
        self.reassembly.is_begun()
    }

    /// Decodes the frames in `frames`, which were reassembled from fragments. There may be two: a
    /// heartbeat is queued as one unit with the timestamp frame that measures round trips.
    fn add_reassembled(&mut self, mut frames: &[u8]) -> Result<(), FrameError> {
        while !frames.is_empty() {
            let frame = frame::decode(frames, FRAME_BYTES_MAX)?.ok_or(FrameError::Payload)?;
            self.add(&frame)?;
            frames = &frames[frame.length..];
        }
        Ok(())
    }

    fn add(&mut self, frame: &Frame<'_>) -> Result<(), FrameError> {
        let stamped = &mut self.stamped;
        match frame.kind {
            Kind::Message => {
                stamped.messages.push(frame.message()?);
                self.bytes += frame.length;
            }
            Kind::Clock if frame.pulse().is_some() => stamped.pulse = frame.pulse(),
            Kind::Clock => {
                let (clock, backup) = frame.stamp()?;
                stamped.clock = stamped.clock.max(clock);
                stamped.backup = backup;
            }
            Kind::Hello
            | Kind::Refused
            | Kind::Received
            | Kind::Decision
            | Kind::Application
            | Kind::Agent
            | Kind::Report
            | Kind::Fragment => return Err(FrameError::Kind(frame.kind as u8)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use common::consensus::message::Message as Raft;
    use common::modes::raft::message::Message as RaftMode;
    use common::node::Message;
    use common::peer::fragment;

    use super::*;

    #[test]
    fn a_message_keeps_its_clock_and_size_however_it_is_split() {
        let message = message_frame();
        let mut sent = Vec::new();
        frame::encode_clock(7, &mut sent);
        fragment::encode(&message[..5], false, &mut sent);
        fragment::encode(&message[5..], true, &mut sent);
        let mut incoming = PeerFrameDecoder::default();
        let mut buffer = BytesMut::new();
        let taken = sent.iter().filter_map(|byte| {
            buffer.extend_from_slice(&[*byte]);
            incoming.take(&mut buffer).expect("valid")
        });
        let taken: Vec<_> =
            taken.map(|(batch, bytes)| (batch.clock, batch.messages.len(), bytes)).collect();
        assert_eq!(taken, [(7, 1, message.len())]);
    }

    #[test]
    fn fragments_must_add_up_to_complete_frames_of_other_kinds() {
        let message = message_frame();
        let mut nested = Vec::new();
        fragment::encode(&message, true, &mut nested);
        let cut = &message[..message.len() - 1];
        for (inner, error) in [(cut, FrameError::Payload), (&nested, FrameError::Kind(8))] {
            let mut sent = Vec::new();
            fragment::encode(inner, true, &mut sent);
            assert_eq!(PeerFrameDecoder::default().take(&mut sent[..].into()).err(), Some(error));
        }
    }

    fn message_frame() -> Vec<u8> {
        let mut out = Vec::new();
        frame::encode(&Message::Raft(RaftMode::Raft(Raft::Sated)), &mut out);
        out
    }
}
