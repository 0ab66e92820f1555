//! Batches: log entries with several plain puts, from cluster version 6.
//!
//! A batch is a list of encoded proposals. Each keeps its own origin, outcome and revision, as if it
//! had its own entry, so only the cost of the entry is shared.

use bytes::Bytes;

use crate::kv::command::Origin;

/// How a batch begins: the default [`Origin`], and the number of `Command::Batch`.
const PREFIX: [u8; 5] = [0, 0, 0, 0, 13];

/// How a put begins after its origin: the numbers of `Command::Asked` and `Request::Put`.
const PUT: [u8; 2] = [0, 0];

/// Returns the origin of `proposal` if it is a put without conditions, lease, `once` or a request
/// for the old value. Such a put changes only its key, and costs little to apply.
pub fn origin_of_plain_put(proposal: &[u8]) -> Option<Origin> {
    let (origin, command): (Origin, _) = postcard::take_from_bytes(proposal).ok()?;
    let fields = command.strip_prefix(&PUT)?;
    let (_key_and_value, options) = postcard::take_from_bytes::<(&[u8], &[u8])>(fields).ok()?;
    // An option that is not set is encoded as a zero.
    (origin.once.is_none() && options.iter().all(|byte| *byte == 0)).then_some(origin)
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
    use distdb_protocol::ops::keys::Put;
    use distdb_protocol::ops::request::{Call, Request};

    use super::*;
    use crate::kv::command::{Command, Tag};

    fn is_plain_put(proposal: &[u8]) -> bool {
        origin_of_plain_put(proposal).is_some()
    }

    fn put(fields: &str) -> Put {
        let line = format!(r#"{{"op":"put","key":"k","value":"v"{fields}}}"#);
        let Request::Put(put) = Call::parse(line.as_bytes()).unwrap().request else { panic!() };
        put
    }

    fn proposal(put: Put, origin: &Origin) -> Bytes {
        Command::Asked(Request::Put(put)).encode(origin)
    }

    #[test]
    fn only_a_put_without_options_is_plain() {
        let tagged = Origin { tag: Some(Tag { client: 1, seq: 2 }), ..Origin::default() };
        assert!(is_plain_put(&proposal(put(""), &tagged)));
        let once =
            Origin { once: Some(serde_json::from_str("\"id\"").unwrap()), ..Origin::default() };
        assert!(!is_plain_put(&proposal(put(""), &once)));
        let mut leased = put("");
        leased.lease = Some(LeaseId(0));
        let options = [r#","ttl_ms":5000"#, r#","previous":true"#, r#","if_revision":0"#];
        for put in options.map(put).into_iter().chain([leased]) {
            assert!(!is_plain_put(&proposal(put.clone(), &tagged)), "{put:?}");
        }
        assert!(!is_plain_put(&Command::Tick.encode(&tagged)));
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
