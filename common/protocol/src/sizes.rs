//! The size limits that depend on one another, in one table. Each is derived from those before it.
//!
//! ```text
//!  a client's line ─▶ an entry of the log ─▶ a frame between peers
//!                                         └▶ a record on the disk ─▶ an item of a snapshot
//!  a client's answer, or event ◀───────────── a value, or a few ◀──┘
//! ```
//!
//! What one layer accepts, the next one can carry, store, read back and answer. Data that may
//! exceed its limit travels in pieces. Other data is refused on arrival (`too_large`), before it
//! has changed anything.

/// The most steps of any transaction. The parser of lines needs it, too.
pub(crate) const TRANSACTION_STEPS_MAX: usize = 20_000;

/// The longest text key.
pub const KEY_BYTES_MAX: usize = 1_024;

/// The longest binary key: see [`crate::key`].
pub const BINARY_KEY_BYTES_MAX: usize = 16 * 1024;

/// What a binary key takes in a line beyond its base64 and the quotes: `{"b64":}`.
pub(crate) const BINARY_KEY_ENVELOPE_BYTES: usize = 8;

/// Any key in a line.
#[doc(hidden)]
pub const KEY_JSON_BYTES_MAX: usize = base64(BINARY_KEY_BYTES_MAX) + BINARY_KEY_ENVELOPE_BYTES;

/// The longest value that every mode and every cluster version accepts.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// The longest value in raft mode, from cluster version 2 on. It is etcd's limit for a request.
pub const RAFT_VALUE_BYTES_MAX: usize = 1536 * 1024;

/// A line from a client: the longest value and one of [`VALUE_BYTES_MAX`] in base64 (a put and its
/// `if_value`), plus a margin for keys and options.
pub const LINE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A value in a line: in base64, or as text that is no longer than its base64.
pub const VALUE_JSON_BYTES_MAX: usize = base64(VALUE_BYTES_MAX);

/// A value of raft mode in a line.
pub const RAFT_VALUE_JSON_BYTES_MAX: usize = base64(RAFT_VALUE_BYTES_MAX);

/// A request in a log. Postcard is shorter than the JSON that it was read from.
pub const ENTRY_BYTES_MAX: usize = LINE_BYTES_MAX;

/// The overhead of a frame around its entries and versions.
const ENVELOPE_BYTES: usize = 64 * 1024;

/// A frame between peers: the longest entry alone, or several short ones.
pub const FRAME_BYTES_MAX: usize = ENTRY_BYTES_MAX + ENVELOPE_BYTES;

/// A record of the log on the disk. A larger commit has several.
pub const RAFT_RECORD_BYTES_MAX: usize = 2 * ENTRY_BYTES_MAX;

/// An item of a snapshot, or its header: a key and its value, or a write and its outcome.
pub const ITEM_BYTES_MAX: usize = ENTRY_BYTES_MAX;

/// What a commit of causal mode adds to the log on the disk. The step that exceeds this is its
/// last.
pub const CAUSAL_COMMIT_BYTES: usize = 16 * 1024 * 1024;

/// What a commit of causal mode adds to the log, including its last step.
pub const CAUSAL_RECORD_BYTES_MAX: usize = CAUSAL_COMMIT_BYTES + 4 * FRAME_BYTES_MAX;

/// The name of a write in causal mode: two numbers in postcard's encoding.
pub const DOT_BYTES: usize = 20;

/// A line to a client, an answer or an event: a key with its value, and two of the longest
/// siblings; or an event in raft mode with the longest value and previous value.
pub const ANSWER_BYTES_MAX: usize = LINE_BYTES_MAX + VALUE_BYTES_MAX;

/// The id of a request, if it is a text. Each answer repeats it.
pub const ID_BYTES_MAX: usize = 1_024;

/// The most text in a field that has no limit of its own. Refusals quote such fields, and quoting a
/// whole line would take the node half a second.
pub const FIELD_BYTES_MAX: usize = 16 * KEY_BYTES_MAX;

/// What a failure says. A longer text is cut.
pub const MESSAGE_BYTES_MAX: usize = 2 * 1_024;

/// The overhead of an answer: the id, whose characters JSON may escape with six bytes, and the
/// header.
#[doc(hidden)]
pub const ANSWER_ENVELOPE_BYTES: usize = 8 * ID_BYTES_MAX;

/// The events of a line, which is then no longer than a client's line; only a single event may be
/// longer. Other lists have the same limit.
pub const CONTENTS_BYTES_MAX: usize = LINE_BYTES_MAX - ANSWER_ENVELOPE_BYTES;

/// All unanswered requests of all clients.
pub const ASKED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// All answers and watch lines that clients have not read yet.
pub const UNREAD_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The number of long lines from clients that are read at the same time.
pub const LONG_LINES_MAX: usize = 16;

/// The number of list requests that are processed at the same time, and the memory for each.
pub const LISTS_MAX: usize = 32;
const LIST_BYTES: usize = 2 * 1024 * 1024;

/// The number of long frames from peers that wait for the node at the same time.
pub const LONG_FRAMES_MAX: usize = 4;

/// The smallest segment of the log.
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;

/// The part of each mode's log that stays in memory for slow peers.
pub const LOG_KEPT_BYTES: usize = 32 * 1024 * 1024;

/// The changed keys that slow watchers were not sent yet; the same again for broadcast mode.
pub const NOTED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The uncommitted entries of the Raft log (R15).
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The entries that wait for a leader's disk. At this size, further writes wait, too. The leader
/// sends less than this ahead of a follower's disk.
pub const UNSYNCED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The table of recent clients, which detects repeated writes. It counts for the quota, and is in
/// each snapshot.
pub const CLIENTS_BYTES_MAX: usize = 96 * 1024 * 1024;

/// The stored outcomes of those writes.
pub const OUTCOMES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most memory of a node beyond keys and history, whatever clients and peers do; `distdbd
/// --help` names it. Each connection adds some.
pub const NODE_BYTES_MAX: usize = 640 * 1024 * 1024;

// The buffer of a frame may be twice as long as the frame. The rest is for small things.
const _: () = assert!(
    ASKED_BYTES_MAX
        + UNREAD_BYTES_MAX
        + LONG_LINES_MAX * LINE_BYTES_MAX
        + LISTS_MAX * LIST_BYTES
        + LONG_FRAMES_MAX * 2 * FRAME_BYTES_MAX
        + 2 * LOG_KEPT_BYTES
        + 2 * NOTED_BYTES_MAX
        + UNCOMMITTED_BYTES_MAX
        + UNSYNCED_BYTES_MAX
        < NODE_BYTES_MAX
);

/// The length in base64: a third more.
#[doc(hidden)]
pub const fn base64(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

// A key, whose characters JSON may escape with two bytes, its value and the previous one.
const _: () = assert!(2 * VALUE_JSON_BYTES_MAX + 2 * KEY_BYTES_MAX + 1_024 < CONTENTS_BYTES_MAX);
const _: () = assert!(
    2 * RAFT_VALUE_JSON_BYTES_MAX + KEY_JSON_BYTES_MAX + 2_048
        < ANSWER_BYTES_MAX - ANSWER_ENVELOPE_BYTES
);
const _: () = assert!(
    RAFT_VALUE_JSON_BYTES_MAX + VALUE_JSON_BYTES_MAX + KEY_JSON_BYTES_MAX < CONTENTS_BYTES_MAX
);
