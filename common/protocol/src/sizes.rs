//! The size limits that depend on one another, in one place. All sizes are in bytes, and each limit
//! is derived from those before it.
//!
//! ```text
//!  a client's line ─▶ an entry of the log ─▶ a frame between peers
//!                                         └▶ a record on the disk ─▶ an item of a snapshot
//!  a client's answer, or event ◀───────────── a value, or a few ◀──┘
//! ```
//!
//! Whatever one layer accepts, the next layer can carry, store, read back and return. Data that may
//! exceed a limit is split into chunks. Other oversized data is refused on arrival (`too_large`),
//! before it has changed anything.

/// The maximum number of steps in any transaction. It is defined here because the JSON parser's
/// limit depends on it.
pub(crate) const TRANSACTION_STEPS_MAX: usize = 20_000;

/// The maximum length of a text key.
pub const KEY_BYTES_MAX: usize = 1_024;

/// The maximum length of a binary key; see [`crate::key`].
pub const BINARY_KEY_BYTES_MAX: usize = 16 * 1024;

/// The JSON overhead of a binary key, beyond its quoted base64: `{"b64":}`.
pub(crate) const BINARY_KEY_ENVELOPE_BYTES: usize = 8;

/// The maximum length of any key in JSON.
#[doc(hidden)]
pub const KEY_JSON_BYTES_MAX: usize = base64(BINARY_KEY_BYTES_MAX) + BINARY_KEY_ENVELOPE_BYTES;

/// The maximum length of a value that every mode and every cluster version accepts.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

/// The maximum length of a value in raft mode. It equals etcd's limit
/// for a request.
pub const RAFT_VALUE_BYTES_MAX: usize = 1536 * 1024;

/// The maximum length of a request line.
///
/// A put with `if_value` carries two values, plus a key and options. In base64, there is room for
/// one value of `RAFT_VALUE_BYTES_MAX` and one of [`VALUE_BYTES_MAX`], in either role. Two of the
/// larger size don't fit.
pub const LINE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum JSON length of a value of [`VALUE_BYTES_MAX`]. This is the length of its base64,
/// because a value whose escaped text would be longer is sent as base64.
pub const VALUE_JSON_BYTES_MAX: usize = base64(VALUE_BYTES_MAX);

/// The maximum JSON length of a value of [`RAFT_VALUE_BYTES_MAX`].
pub const RAFT_VALUE_JSON_BYTES_MAX: usize = base64(RAFT_VALUE_BYTES_MAX);

/// The maximum size of a request in a Raft log entry. Any request that fits into a JSON line also
/// fits here, because the log's binary encoding (postcard) is shorter.
pub const ENTRY_BYTES_MAX: usize = LINE_BYTES_MAX;

/// The overhead of a frame between peers, in addition to the entries or versions that it carries.
const ENVELOPE_BYTES: usize = 64 * 1024;

/// The maximum size of a frame between peers. It fits the longest entry, or several short ones.
pub const FRAME_BYTES_MAX: usize = ENTRY_BYTES_MAX + ENVELOPE_BYTES;

/// The maximum size of a record in the Raft log on disk. A larger commit is split into several
/// records.
pub const RAFT_RECORD_BYTES_MAX: usize = 2 * ENTRY_BYTES_MAX;

/// The maximum size of a snapshot's header, and of each item in a snapshot. An item is, for
/// example, a key with its value, or a write with its result.
pub const ITEM_BYTES_MAX: usize = ENTRY_BYTES_MAX;

/// Causal mode saves writes to disk in batches. A batch counts as full once it reaches this size,
/// so its last writes may take it past this size.
pub const CAUSAL_COMMIT_BYTES: usize = 16 * 1024 * 1024;

/// The hard size limit of a batch of writes that causal mode saves to disk.
///
/// A batch counts as full at [`CAUSAL_COMMIT_BYTES`]. The extra room is for the writes that take it
/// over that threshold.
pub const CAUSAL_RECORD_BYTES_MAX: usize = CAUSAL_COMMIT_BYTES + 4 * FRAME_BYTES_MAX;

/// The maximum size of a dot, which identifies a write in causal mode: two numbers in postcard's
/// encoding.
pub const DOT_BYTES: usize = 20;

/// The maximum length of a line that a node sends to a client. It has room for either of these:
///
/// - A read of a causal-mode key: its value and two concurrent values, all of maximum length.
/// - A raft-mode watch event: a new and a previous value, both of maximum length.
pub const ANSWER_BYTES_MAX: usize = LINE_BYTES_MAX + VALUE_BYTES_MAX;

/// The maximum length of a request id that is a string. Each answer repeats the id.
pub const ID_BYTES_MAX: usize = 1_024;

/// The default length limit for the text of a request field. Error messages quote invalid fields,
/// and quoting one as long as a whole request line would take the node half a second.
pub const FIELD_BYTES_MAX: usize = 16 * KEY_BYTES_MAX;

/// The maximum length of an error message. Longer messages are truncated.
pub const MESSAGE_BYTES_MAX: usize = 2 * 1_024;

/// The space that a reply needs for its header and the request id. The id may grow sixfold in JSON,
/// if every character is escaped as `\u00XX`.
#[doc(hidden)]
pub const ANSWER_ENVELOPE_BYTES: usize = 8 * ID_BYTES_MAX;

/// The maximum total size of the watch events or list items in one line to a client, chosen to keep
/// the line within [`LINE_BYTES_MAX`]. An event that alone is larger is still sent, in a line of
/// its own.
pub const CONTENTS_BYTES_MAX: usize = LINE_BYTES_MAX - ANSWER_ENVELOPE_BYTES;

/// The memory limit for the unanswered requests of all clients together.
pub const ASKED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The memory limit for all answers and watch lines that clients have not read yet.
pub const UNREAD_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The maximum number of long request lines that a node reads at the same time.
pub const LONG_LINES_MAX: usize = 16;

/// The maximum number of list requests that a node processes at the same time.
pub const LISTS_MAX: usize = 32;
/// The memory that is budgeted for each running list request, as part of the node's total of
/// [`NODE_BYTES_MAX`].
const LIST_BYTES: usize = 2 * 1024 * 1024;

/// The maximum number of large messages (frames) from peers that may wait for the node to process
/// them. This bounds their memory.
pub const LONG_FRAMES_MAX: usize = 4;

/// The minimum size of a log segment.
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;

/// How much of the Raft log, and of causal mode's log, a node keeps in memory to send to peers that
/// lag. The limit applies to each log.
pub const LOG_KEPT_BYTES: usize = 32 * 1024 * 1024;

/// The memory limit for tracking slow watch clients. For a client that can't keep up, the node
/// remembers which keys have changed, to send them later. Broadcast mode has a separate budget of
/// this size.
pub const NOTED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum total size of the uncommitted entries in the Raft log. Without it, a leader that has
/// lost its majority would run out of memory (pitfall R15 in `spec/PROPERTIES.md`).
pub const UNCOMMITTED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The maximum size of the Raft entries that the leader has not yet synced to its disk. At this
/// size, further writes wait. Renewals of leases and enrolments may exceed it a little.
pub const UNSYNCED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum size of the table of recent clients, which is used to deduplicate retried writes.
/// The table counts towards the storage quota, and is part of each snapshot.
pub const CLIENTS_BYTES_MAX: usize = 96 * 1024 * 1024;

/// The maximum size of the write outcomes that are stored to answer repeated writes.
pub const OUTCOMES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The maximum memory that a node uses beyond keys and history, whatever clients and peers do. Each
/// connection adds a little more. `distdbd --help` quotes this figure.
pub const NODE_BYTES_MAX: usize = 640 * 1024 * 1024;

// The separate memory budgets must add up to less than the node's limit, leaving room for small
// allocations. Messages from peers (frames) count double, because a frame's buffer may be twice as
// large as its contents.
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

/// Returns the size of a buffer that has `bytes` on a machine with 4 GiB of memory or more, and is
/// smaller in proportion on a machine with `memory_bytes`.
pub fn scaled(bytes: usize, memory_bytes: u64) -> usize {
    const FULL_MIB: u16 = 4_096;
    let mib = u16::try_from(memory_bytes >> 20).map_or(FULL_MIB, |mib| mib.min(FULL_MIB));
    bytes / usize::from(FULL_MIB) * usize::from(mib)
}

/// Returns the length of the padded base64 encoding of `bytes` bytes.
#[doc(hidden)]
pub const fn base64(bytes: usize) -> usize {
    bytes.div_ceil(3) * 4
}

// A watch event must fit into one line to the client. It has a key, a value and a previous value.
// JSON escaping may double the length of a text key.
const _: () = assert!(2 * VALUE_JSON_BYTES_MAX + 2 * KEY_BYTES_MAX + 1_024 < CONTENTS_BYTES_MAX);
const _: () = assert!(
    2 * RAFT_VALUE_JSON_BYTES_MAX + KEY_JSON_BYTES_MAX + 2_048
        < ANSWER_BYTES_MAX - ANSWER_ENVELOPE_BYTES
);
const _: () = assert!(
    RAFT_VALUE_JSON_BYTES_MAX + VALUE_JSON_BYTES_MAX + KEY_JSON_BYTES_MAX < CONTENTS_BYTES_MAX
);
