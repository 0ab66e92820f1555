//! Batches: log entries with several puts, from cluster version 6.
//!
//! A batch is a list of encoded proposals. Each keeps its own origin, outcome and revision, as if it
//! had its own entry, so only the cost of the entry is shared.

use bytes::Bytes;
use distdb_protocol::ops::request::Request;

use crate::kv::command::{Command, Origin, Proposal};

/// How a batch begins: the default [`Origin`], and the number of `Command::Batch`.
const PREFIX: [u8; 5] = [0, 0, 0, 0, 13];

/// How a put begins after its origin: the numbers of `Command::Asked` and `Request::Put`.
const PUT: [u8; 2] = [0, 0];

/// The cluster version from which a put with conditions or fences can be part of a batch.
const CONDITIONS_VERSION: u32 = 7;

/// Returns whether `proposal` can be part of a batch in a cluster at `version`. It must be a put
/// without a lease, `once` or a request for the old value. Such a put changes only its key, and
/// costs little to apply.
pub fn admits(proposal: &[u8], version: u32) -> bool {
    is_plain_put(proposal) || version >= CONDITIONS_VERSION && is_conditional_put(proposal)
}

/// Recognizes the most common write without decoding it.
fn is_plain_put(proposal: &[u8]) -> bool {
    let Ok((Origin { once: None, .. }, command)) = postcard::take_from_bytes(proposal) else {
        return false;
    };
    let Some(fields) = command.strip_prefix(&PUT) else { return false };
    // An option that is not set is encoded as a zero.
    postcard::take_from_bytes::<(&[u8], &[u8])>(fields)
        .is_ok_and(|(_key_and_value, options)| options.iter().all(|byte| *byte == 0))
}

fn is_conditional_put(proposal: &[u8]) -> bool {
    Proposal::read(proposal).is_some_and(|Proposal { origin, command, .. }| {
        let Command::Asked(Request::Put(put)) = command else { return false };
        origin.once.is_none() && put.lease.is_none() && put.ttl_ms.is_none() && !put.previous
    })
}

/// Encodes `proposals` as the payload of one log entry. A single one is its own payload.
pub fn encode(proposals: &[Bytes]) -> Bytes {
    if let [only] = proposals {
        return only.clone();
    }
    let slices: Vec<&[u8]> = proposals.iter().map(|proposal| &**proposal).collect();
    let bytes_max = PREFIX.len() + slices.iter().map(|slice| slice.len() + 3).sum::<usize>() + 3;
    let mut payload = Vec::with_capacity(bytes_max);
    payload.extend(PREFIX);
    payload = postcard::to_extend(&slices.len(), payload).expect("a vector grows");
    for slice in slices {
        payload = postcard::to_extend(&slice.len(), payload).expect("a vector grows");
        payload.extend_from_slice(slice);
    }
    payload.into()
}

/// The proposals in the `payload` of a log entry: those of a batch, or else the payload itself.
/// There is at least one.
pub fn proposals(payload: &[u8]) -> Vec<&[u8]> {
    let listed = payload.strip_prefix(&PREFIX).and_then(|list| postcard::from_bytes(list).ok());
    listed.filter(|list: &Vec<_>| !list.is_empty()).unwrap_or_else(|| vec![payload])
}

/// How many proposals the `payload` of a log entry has. It reads only the first bytes.
pub fn len(payload: &[u8]) -> u64 {
    let count = payload.strip_prefix(&PREFIX).and_then(|list| postcard::from_bytes(list).ok());
    count.map_or(1, |count: u16| count.max(1).into())
}

#[cfg(test)]
mod tests {
    use distdb_protocol::identity::LeaseId;
    use distdb_protocol::ops::fences::Fences;
    use distdb_protocol::ops::keys::Put;
    use distdb_protocol::ops::request::Call;

    use super::*;
    use crate::kv::command::Tag;

    fn put(fields: &str) -> Put {
        let line = format!(r#"{{"op":"put","key":"k","value":"v"{fields}}}"#);
        let Request::Put(put) = Call::parse(line.as_bytes()).unwrap().request else { panic!() };
        put
    }

    fn proposal(put: Put, origin: &Origin) -> Bytes {
        Command::Asked(Request::Put(put)).encode(origin)
    }

    #[test]
    fn a_batch_takes_only_puts_that_change_nothing_but_their_key() {
        let tagged = Origin { tag: Some(Tag { client: 1, seq: 2 }), ..Origin::default() };
        let in_versions = |proposal: Bytes| [6, 7].map(|version| admits(&proposal, version));
        assert_eq!(in_versions(proposal(put(""), &tagged)), [true, true]);
        assert_eq!(in_versions(proposal(put(r#","if_absent":true"#), &tagged)), [false, true]);
        let plain = Command::Asked(Request::Put(put("")));
        assert_eq!(in_versions(plain.encode_fenced(&tagged, Fences::of_token(1))), [false, true]);

        let once =
            Origin { once: Some(serde_json::from_str("\"id\"").unwrap()), ..Origin::default() };
        assert_eq!(in_versions(proposal(put(""), &once)), [false, false]);
        let mut leased = put("");
        leased.lease = Some(LeaseId(0));
        let options = [r#","ttl_ms":5000"#, r#","previous":true"#];
        for put in options.map(put).into_iter().chain([leased]) {
            assert_eq!(in_versions(proposal(put.clone(), &tagged)), [false, false], "{put:?}");
        }
        assert_eq!(in_versions(Command::Tick.encode(&tagged)), [false, false]);
    }

    #[test]
    fn a_batch_has_its_proposals_and_any_other_entry_has_one() {
        assert_eq!(Command::Batch.encode(&Origin::default()), PREFIX[..]);
        let all = [Bytes::from_static(b"ab"), vec![7; 200].into(), Bytes::from_static(b"c")];
        let batch = encode(&all);
        assert_eq!(batch[..10], [0, 0, 0, 0, 13, 3, 2, b'a', b'b', 200]);
        assert_eq!(proposals(&batch), all);
        assert_eq!(len(&batch), 3);
        assert_eq!(encode(&all[..1]), all[0]);
        for payload in [&all[0], &batch[..9], &PREFIX] {
            assert_eq!(proposals(payload), [payload]);
        }
    }
}
