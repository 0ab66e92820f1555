//! Estimates the size of answers before they are encoded.

use distdb_protocol::ops::bytes::{Base64Bytes, TextBytes};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::reply::{Item, Reply};
use distdb_protocol::ops::scan::Page;
use distdb_protocol::ops::transaction::StepDone;
use distdb_protocol::ops::watching::{WatchEvent, WatchLine};

/// When answers are written, connections with at most this many bytes to send go first, so that
/// large answers don't delay small ones.
pub(super) const SHORT_BYTES_MAX: usize = 4 * 1024;

/// The estimated encoding overhead of one watch message or one item in a reply: its size without
/// keys and values.
const LINE_BYTES: usize = 64;

/// The estimated size of one peer's or one prefix's row in the answer to `status`.
const ROW_BYTES: usize = 256;

/// Estimates the encoded size of a reply, in bytes. Only replies with keys and values, and
/// `status`, are measured. Any other successful reply counts as just above [`SHORT_BYTES_MAX`], so
/// it gets no priority when replies are written.
pub(super) fn bytes_of_reply(outcome: &Result<Reply, Failure>) -> usize {
    let Ok(reply) = outcome else { return 0 };
    if let Reply::Status(status) = reply {
        return (status.modes.len() + status.peers.len()) * ROW_BYTES;
    }
    if let Reply::Page(page) = reply {
        return bytes_of_page(page);
    }
    if let Reply::Transacted(done) = reply {
        return done.results.iter().map(bytes_of_step).sum();
    }
    if let Reply::RangeDeleted(done) = reply {
        return done.previous.as_ref().map_or(0, bytes_of_page);
    }
    let Reply::Get(get) = reply else { return SHORT_BYTES_MAX + 1 };
    get.item.as_ref().map_or(0, bytes_of_item) + get.siblings.len() * SHORT_BYTES_MAX
}

fn bytes_of_step(step: &StepDone) -> usize {
    LINE_BYTES
        + match step {
            StepDone::Put { previous } | StepDone::DeleteRange { previous, .. } => {
                previous.as_ref().map_or(0, bytes_of_page)
            }
            StepDone::Scan(page) => bytes_of_page(page),
            StepDone::Incr { .. } => 0,
            StepDone::Transact { results, .. } => results.iter().map(bytes_of_step).sum(),
        }
}

fn bytes_of_page(page: &Page) -> usize {
    page.items.iter().map(|item| LINE_BYTES + bytes_of_item(item)).sum()
}

fn bytes_of_item(item: &Item) -> usize {
    let text = item.value.as_ref().map_or(0, TextBytes::byte_count);
    item.key.as_bytes().len() + text + item.value_b64.as_ref().map_or(0, Base64Bytes::byte_count)
}

/// Estimates the size of the keys and values in a line of a watch.
pub(super) fn bytes_of_line(line: &WatchLine) -> usize {
    let WatchLine::Events { events, .. } = line else { return 0 };
    let of_event = |event: &WatchEvent| {
        let texts = [&event.value, &event.previous].into_iter().flatten();
        let bytes = [&event.value_b64, &event.previous_b64].into_iter().flatten();
        let texts = texts.map(TextBytes::byte_count);
        let bytes = bytes.map(Base64Bytes::byte_count);
        event.key.as_bytes().len() + texts.chain(bytes).sum::<usize>()
    };
    events.iter().map(of_event).sum::<usize>() + LINE_BYTES
}
