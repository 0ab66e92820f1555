//! Just enough of protobuf, and the messages of etcd's `rpc.proto` that several workloads send.

/// A field with bytes, or with a message.
pub(crate) fn field(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::with_capacity(bytes.len() + 6);
    field.push(tag << 3 | 2);
    put_varint(bytes.len(), &mut field);
    field.extend_from_slice(bytes);
    field
}

/// A field with a number, a flag or an enumeration.
pub(crate) fn number(tag: u8, value: usize) -> Vec<u8> {
    let mut field = vec![tag << 3];
    put_varint(value, &mut field);
    field
}

fn put_varint(mut value: usize, to: &mut Vec<u8>) {
    while value >= 0x80 {
        to.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    to.push(value.to_le_bytes()[0]);
}

fn take_varint(from: &mut &[u8]) -> Option<usize> {
    let digits = from.split_off(..=from.iter().position(|byte| *byte < 0x80)?)?;
    Some(digits.iter().rfold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)))
}

/// Each field with this tag: its number, or its length and its bytes.
pub(crate) fn fields(mut message: &[u8], tag: usize) -> impl Iterator<Item = (usize, &[u8])> {
    let all = std::iter::from_fn(move || {
        let head = take_varint(&mut message)?;
        let value = take_varint(&mut message)?;
        Some((head >> 3, value, message.split_off(..if head & 7 == 2 { value } else { 0 })?))
    });
    all.filter(move |field| field.0 == tag).map(|(_, value, bytes)| (value, bytes))
}

/// The number in a field; 0 if it is absent.
pub(crate) fn number_in(message: &[u8], tag: usize) -> usize {
    fields(message, tag).next().map_or(0, |field| field.0)
}

/// The revision and the term in the header of a response.
pub(crate) fn revision_and_term(response: &[u8]) -> [usize; 2] {
    let (_, header) = fields(response, 1).next().unwrap_or_default();
    [3, 4].map(|tag| number_in(header, tag))
}

/// `key` and `range_end` for all keys below `folder/`.
pub(crate) fn below(folder: &str) -> Vec<u8> {
    [field(1, format!("{folder}/").as_bytes()), field(2, format!("{folder}0").as_bytes())].concat()
}

/// A put in the branch `success` of a transaction.
pub(crate) fn then_put(key: &[u8], value: &[u8]) -> Vec<u8> {
    field(2, &field(2, &[field(1, key), field(2, value)].concat()))
}
