//! Escapes U+2028 and U+2029 in the lines for clients. JSON allows both inside a string, but some
//! readers of lines, such as Node's `readline`, end a line at them.

/// Runs `write`, which appends JSON to `bytes`, and escapes the two separators in what it appends.
/// That at most doubles the length of the JSON.
pub(crate) fn append_escaped(bytes: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = bytes.len();
    write(bytes);
    let Some(first) = find_separator(&bytes[start..]) else { return };
    let tail = bytes.split_off(start + first);
    let mut rest = tail.as_slice();
    while let Some(at) = find_separator(rest) {
        bytes.extend_from_slice(&rest[..at]);
        bytes.extend_from_slice(if rest[at + 2] == 0xa8 { br"\u2028" } else { br"\u2029" });
        rest = &rest[at + 3..];
    }
    bytes.extend_from_slice(rest);
}

fn find_separator(json: &[u8]) -> Option<usize> {
    memchr::memchr_iter(0xe2, json).find(|at| matches!(json[*at..], [_, 0x80, 0xa8 | 0xa9, ..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_keeps_its_meaning_and_has_no_separator() {
        for text in ["", "a—b‧", "\u{2028}", "\\\u{2029}", "\u{2029}\u{2028}x—\u{2028}\"y"] {
            let earlier = "\u{2028}";
            let mut bytes = earlier.as_bytes().to_vec();
            append_escaped(&mut bytes, |bytes| serde_json::to_writer(bytes, text).expect("JSON"));
            let all = String::from_utf8(bytes).expect("UTF-8");
            let json = all.strip_prefix(earlier).expect("earlier bytes are left alone");
            assert!(!json.contains(['\u{2028}', '\u{2029}']), "{json}");
            assert_eq!(serde_json::from_str::<String>(json).expect("JSON"), text);
        }
    }
}
