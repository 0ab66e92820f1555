//! Frames: the JSON of a line, with its long values attached as raw bytes.
//!
//! ```text
//!  0xfb │ length │ length JSON │ length attachment 0 │ length attachment 1 │ ... │ newline
//!                └──────────────── what the first length counts ─────────────────┘
//! ```
//!
//! Each length has four bytes, big-endian. In the JSON, a value field may hold the number of an
//! attachment instead of a string. The byte 0xfb never occurs in UTF-8, so lines and frames can be
//! mixed, and a daemon that does not support frames closes the connection at the first frame. A
//! *message* is a line or a frame, without its newline.
//!
//! The JSON is written and parsed by the same code as a line. Serde passes no context to a field,
//! so the attachments are in a thread-local variable while that code runs.
//!
//! # Invariants
//!
//! - Each attachment is used at most once, so a request is never larger than its frame.
//! - Outside the closures that this module calls, no value is attached, and an attachment number is
//!   not accepted as a value.

use std::cell::RefCell;
use std::thread::LocalKey;

use bytes::Bytes;

/// The feature name that a daemon lists in its `hello` answer if it accepts binary frames, which
/// carry long values as raw bytes after the JSON.
pub const FEATURE: &str = "frames";

/// The size of a binary frame's header: the byte that marks it as a frame, and the length of the
/// rest of the frame.
pub const HEAD_BYTES: usize = 1 + LENGTH_BYTES;

const MARK: u8 = 0xfb;
const LENGTH_BYTES: usize = 4;

/// In a binary frame, values of at least this many bytes are sent as raw bytes after the JSON (as
/// "attachments"). Shorter values are cheap enough to encode inside the JSON.
const ATTACHED_BYTES_MIN: usize = 512;

/// The maximum number of attachments (values sent as raw bytes after the JSON) in one message.
/// Without a limit, a message of many empty attachments would take far more memory than its size.
/// No valid answer is large enough to reach the limit.
const ATTACHMENTS_MAX: usize = 16_384;

const _: () = assert!(crate::sizes::ANSWER_BYTES_MAX / ATTACHED_BYTES_MIN < ATTACHMENTS_MAX);

thread_local! {
    static WRITING: RefCell<Option<Vec<Bytes>>> = const { RefCell::new(None) };
    static READING: RefCell<Option<Vec<Option<Bytes>>>> = const { RefCell::new(None) };
}

/// The error for a malformed frame. The frame's JSON was not parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    #[error("the lengths in the frame do not add up")]
    Lengths,
    #[error("the frame has more than 16,384 attachments")]
    TooManyAttachments,
}

/// Returns whether `bytes` begin with a frame, which may be incomplete.
pub fn is_frame(bytes: &[u8]) -> bool {
    bytes.first() == Some(&MARK)
}

/// Reads the header of the binary frame at the start of `bytes`, and returns the frame's total
/// length without its final newline. Returns `None` if `bytes` is plain JSON instead, or is shorter
/// than the header ([`HEAD_BYTES`]).
pub fn length(bytes: &[u8]) -> Option<usize> {
    let length = bytes.strip_prefix(&[MARK])?.first_chunk()?;
    Some(HEAD_BYTES.saturating_add(u32::from_be_bytes(*length) as usize))
}

/// Returns the JSON of `message`, which is a plain JSON line or a binary frame. Returns an empty
/// slice if the frame is truncated before the end of its JSON.
pub fn json_of(message: &[u8]) -> &[u8] {
    if !is_frame(message) {
        return message;
    }
    message.get(HEAD_BYTES..).and_then(|mut rest| take_part(&mut rest).ok()).unwrap_or_default()
}

/// Parses a message by calling `parse` on its JSON. `message` is either plain JSON, or a binary
/// frame: JSON followed by long values as raw bytes. While `parse` runs, references in the JSON
/// resolve to copies of those values.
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

/// Like [`read`], calls `parse` on the JSON of `message`, but avoids copying long values.
///
/// In a binary frame, long values follow the JSON as raw bytes. The result of `parse` holds them as
/// slices of the frame's buffer. Drop them soon, because each keeps the whole frame in memory.
///
/// The buffer is taken out of `message`, which is left with only the JSON.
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
    Ok(with_attachments(&READING, &mut attachments, || parse(json)))
}

fn take_part<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], FrameError> {
    let (length, after) = rest.split_first_chunk().ok_or(FrameError::Lengths)?;
    *rest = after;
    rest.split_off(..u32::from_be_bytes(*length) as usize).ok_or(FrameError::Lengths)
}

/// Builds a binary frame from the JSON line that `to_line` serializes. Long values follow the JSON
/// as raw bytes instead of being part of it. Both the line and the frame end with a newline.
pub fn of_line(to_line: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let mut attachments = Vec::new();
    let mut bytes = collect(&mut attachments, to_line);
    bytes.pop();
    wrap_in_frame(&mut bytes, 0, &attachments);
    bytes.push(b'\n');
    bytes
}

/// Appends to `bytes` the message that `write` serializes. A message with long values becomes a
/// binary frame, which carries them as raw bytes. Any other message stays plain JSON.
pub fn append(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    let mut attachments = Vec::new();
    collect(&mut attachments, || write(bytes));
    if !attachments.is_empty() {
        wrap_in_frame(bytes, start, &attachments);
    }
}

/// Turns the JSON in `bytes[start..]` into a frame, by adding the header and the attachments.
fn wrap_in_frame(bytes: &mut Vec<u8>, start: usize, attachments: &[Bytes]) {
    // Saturate a length that doesn't fit in `u32`. That is safe, because every reader rejects a
    // frame of that size.
    let encode = |length: usize| u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    let json = bytes.len() - start;
    let attached: usize = attachments.iter().map(|value| LENGTH_BYTES + value.len()).sum();
    bytes.reserve(HEAD_BYTES + LENGTH_BYTES + attached + "\n".len());
    let head = [MARK].into_iter().chain(encode(LENGTH_BYTES + json + attached)).chain(encode(json));
    bytes.splice(start..start, head);
    for attachment in attachments {
        bytes.extend(encode(attachment.len()));
        bytes.extend_from_slice(attachment);
    }
}

/// Runs the serializer `write`. Long values are pushed to `attachments` instead of being written
/// into the JSON, so that a binary frame can carry them as raw bytes.
pub(super) fn collect<T>(attachments: &mut Vec<Bytes>, write: impl FnOnce() -> T) -> T {
    with_attachments(&WRITING, attachments, write)
}

/// Returns whether a value of this length is long enough to be an attachment in a frame.
pub(super) fn is_long(bytes: usize) -> bool {
    bytes >= ATTACHED_BYTES_MIN
}

/// Returns whether a value of this length would be sent as raw bytes instead of in the JSON. That
/// is the case if it is long, and this thread is serializing a binary frame.
pub(super) fn would_attach(bytes: usize) -> bool {
    is_long(bytes) && WRITING.with_borrow(Option::is_some)
}

/// Moves a long `value` out of the JSON that this thread is serializing, to be sent as raw bytes
/// after it. Returns the index by which the JSON refers to the value. Returns `None` if the value
/// must stay in the JSON: it is short, or the message is not a binary frame.
pub(super) fn attach(value: &Bytes) -> Option<usize> {
    if is_long(value.len()) { attach_all(std::slice::from_ref(value)) } else { None }
}

/// Queues `values` to be sent as raw bytes after the JSON that this thread is serializing. They get
/// consecutive indexes, and the first is returned. Returns `None` if the message is not a binary
/// frame, and so can't carry raw bytes.
pub(super) fn attach_all(values: &[Bytes]) -> Option<usize> {
    WRITING.with_borrow_mut(|all| {
        let all = all.as_mut()?;
        all.extend_from_slice(values);
        Some(all.len() - values.len())
    })
}

/// Returns whether this thread is parsing a binary frame, whose JSON may refer to attached values.
pub(super) fn is_open() -> bool {
    READING.with_borrow(Option::is_some)
}

/// Takes the attachment (a value sent as raw bytes after the JSON) with the index `number` out of
/// the binary frame that this thread is parsing. Returns `None` if there is no such attachment, or
/// it was already taken.
pub(super) fn detach(number: u64) -> Option<Bytes> {
    READING.with_borrow_mut(|all| all.as_mut()?.get_mut(usize::try_from(number).ok()?)?.take())
}

type FrameAttachmentSlot<A> = LocalKey<RefCell<Option<Vec<A>>>>;

/// Moves `list`, the raw values of one message, into the thread-local `slot` while `run` runs.
/// Serde passes no context to fields, so this is how they reach the values. The values are moved
/// back even after a panic, so that they can't leak into another client's request.
fn with_attachments<A, T>(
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
