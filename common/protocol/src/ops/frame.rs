//! Frames: the JSON of a line, with its long values attached as raw bytes.
//!
//! ```text
//!  0xfb │ length │ length JSON │ length attachment 0 │ length attachment 1 │ ... │ newline
//!                └──────────────── what the first length counts ─────────────────┘
//! ```
//!
//! Lengths have four bytes, big-endian. In the JSON, a field of bytes may have the number of an
//! attachment instead of its string. No UTF-8 has the byte 0xfb, so lines and frames can be mixed,
//! and a daemon that knows no frames closes the connection at the first. A *message* is a line or a
//! frame, without its newline.
//!
//! The JSON is written and parsed by the same code as a line. Serde passes no context to a field,
//! so the attachments are in a thread-local variable while that code runs.
//!
//! # Invariants
//!
//! - Each attachment is used at most once, so a request is never larger than its frame.
//! - Outside the closures that this module calls, nothing is attached, and a number is no value.

use std::cell::RefCell;
use std::thread::LocalKey;

use bytes::Bytes;

/// What `hello` lists among the features if the daemon accepts frames.
pub const FEATURE: &str = "frames";

/// The mark and the first length.
pub const HEAD_BYTES: usize = 1 + LENGTH_BYTES;

const MARK: u8 = 0xfb;
const LENGTH_BYTES: usize = 4;

/// A shorter value is cheap enough in JSON.
const ATTACHED_BYTES_MIN: usize = 512;

/// More than the longest answer has. Even an empty attachment takes memory.
const ATTACHMENTS_MAX: usize = 16_384;

const _: () = assert!(crate::sizes::ANSWER_BYTES_MAX / ATTACHED_BYTES_MIN < ATTACHMENTS_MAX);

thread_local! {
    static WRITING: RefCell<Option<Vec<Bytes>>> = const { RefCell::new(None) };
    static READING: RefCell<Option<Vec<Option<Bytes>>>> = const { RefCell::new(None) };
}

/// A frame whose JSON was not looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    #[error("the lengths in the frame do not add up")]
    Lengths,
    #[error("the frame has more than 16,384 attachments")]
    TooManyAttachments,
}

/// Whether these bytes begin with a frame, or with a part of one.
pub fn is_frame(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

/// The length of the frame that begins here, without its newline. `None` for a line, and for fewer
/// than [`HEAD_BYTES`].
pub fn length(bytes: &[u8]) -> Option<usize> {
    let length = bytes.strip_prefix(&[MARK])?.first_chunk()?;
    Some(HEAD_BYTES.saturating_add(u32::from_be_bytes(*length) as usize))
}

/// The JSON of a message; empty if a frame has none.
pub fn json_of(message: &[u8]) -> &[u8] {
    if !is_frame(message) {
        return message;
    }
    message.get(HEAD_BYTES..).and_then(|mut rest| take_part(&mut rest).ok()).unwrap_or_default()
}

/// Calls `parse` with the JSON of a message. Each attached value gets a copy of its bytes.
///
/// # Errors
///
/// The frame is malformed.
pub fn read<'a, T>(message: &'a [u8], parse: impl FnOnce(&'a [u8]) -> T) -> Result<T, FrameError> {
    if is_frame(message) {
        open(message, Bytes::copy_from_slice, parse)
    } else {
        Ok(parse(message))
    }
}

/// Reads a message without copying its values. Each keeps the whole frame in memory, so they should
/// be dropped soon. Only the JSON is left in `message`.
///
/// # Errors
///
/// The frame is malformed.
pub fn take<T>(message: &mut Vec<u8>, parse: impl FnOnce(&[u8]) -> T) -> Result<T, FrameError> {
    if !is_frame(message) {
        return Ok(parse(message));
    }
    let json = json_of(message).to_vec();
    let frame = Bytes::from(std::mem::replace(message, json));
    open(&frame, |part| frame.slice_ref(part), parse)
}

fn open<'a, T>(
    frame: &'a [u8],
    keep: impl Fn(&[u8]) -> Bytes,
    parse: impl FnOnce(&'a [u8]) -> T,
) -> Result<T, FrameError> {
    if length(frame) != Some(frame.len()) {
        return Err(FrameError::Lengths);
    }
    let mut rest = &frame[HEAD_BYTES..];
    let json = take_part(&mut rest)?;
    let mut attachments = Vec::new();
    while !rest.is_empty() {
        if attachments.len() == ATTACHMENTS_MAX {
            return Err(FrameError::TooManyAttachments);
        }
        attachments.push(Some(keep(take_part(&mut rest)?)));
    }
    Ok(lend(&READING, &mut attachments, || parse(json)))
}

fn take_part<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], FrameError> {
    let (length, after) = rest.split_first_chunk().ok_or(FrameError::Lengths)?;
    *rest = after;
    rest.split_off(..u32::from_be_bytes(*length) as usize).ok_or(FrameError::Lengths)
}

/// The frame for the line that `to_line` makes. Both end with a newline.
pub fn of_line(to_line: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let mut attachments = Vec::new();
    let mut bytes = collect(&mut attachments, to_line);
    bytes.pop();
    enclose(&mut bytes, 0, &attachments);
    bytes.push(b'\n');
    bytes
}

/// Appends the JSON that `write` appends: as a frame if it has long values, else as it is.
pub fn append(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    let mut attachments = Vec::new();
    collect(&mut attachments, || write(bytes));
    if !attachments.is_empty() {
        enclose(bytes, start, &attachments);
    }
}

/// Makes a frame of the JSON from `start` on.
fn enclose(bytes: &mut Vec<u8>, start: usize, attachments: &[Bytes]) {
    // No reader accepts a frame that is too long for its lengths.
    let encode = |length: usize| u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    let json = bytes.len() - start;
    let attached: usize = attachments.iter().map(|it| LENGTH_BYTES + it.len()).sum();
    bytes.reserve(HEAD_BYTES + LENGTH_BYTES + attached + "\n".len());
    let head = [MARK].into_iter().chain(encode(LENGTH_BYTES + json + attached)).chain(encode(json));
    bytes.splice(start..start, head);
    for attachment in attachments {
        bytes.extend(encode(attachment.len()));
        bytes.extend_from_slice(attachment);
    }
}

/// Runs `write`, and adds the long values that it serializes to `attachments`.
pub(super) fn collect<T>(attachments: &mut Vec<Bytes>, write: impl FnOnce() -> T) -> T {
    lend(&WRITING, attachments, write)
}

/// Whether a frame has a value of this length as an attachment.
pub(super) fn is_long(bytes: usize) -> bool {
    bytes >= ATTACHED_BYTES_MIN
}

/// Whether a value of this length would be attached now.
pub(super) fn would_attach(bytes: usize) -> bool {
    is_long(bytes) && WRITING.with_borrow(Option::is_some)
}

/// Attaches a long value, if a frame is being written. Returns its number.
pub(super) fn attach(value: &Bytes) -> Option<usize> {
    if is_long(value.len()) { attach_all(std::slice::from_ref(value)) } else { None }
}

/// Attaches values, if a frame is being written. Returns the number of the first.
pub(super) fn attach_all(values: &[Bytes]) -> Option<usize> {
    WRITING.with_borrow_mut(|all| {
        let all = all.as_mut()?;
        all.extend_from_slice(values);
        Some(all.len() - values.len())
    })
}

/// Whether a frame is being read.
pub(super) fn is_open() -> bool {
    READING.with_borrow(Option::is_some)
}

/// Takes an attachment out of the frame that is being read.
pub(super) fn detach(number: u64) -> Option<Bytes> {
    READING.with_borrow_mut(|all| all.as_mut()?.get_mut(usize::try_from(number).ok()?)?.take())
}

type FrameAttachmentSlot<A> = LocalKey<RefCell<Option<Vec<A>>>>;

/// Puts `list` into `slot` while `run` runs. A panic must not leave it there for another client.
fn lend<A, T>(
    slot: &'static FrameAttachmentSlot<A>,
    list: &mut Vec<A>,
    run: impl FnOnce() -> T,
) -> T {
    struct LentAttachmentsGuard<'a, A: 'static> {
        slot: &'static FrameAttachmentSlot<A>,
        outer: Option<Vec<A>>,
        list: &'a mut Vec<A>,
    }

    impl<A> Drop for LentAttachmentsGuard<'_, A> {
        fn drop(&mut self) {
            *self.list = self.slot.replace(self.outer.take()).unwrap_or_default();
        }
    }

    let _lent =
        LentAttachmentsGuard { slot, outer: slot.replace(Some(std::mem::take(list))), list };
    run()
}

#[cfg(test)]
mod tests;
