//! Escapes the bytes that would end a cell or a line of text output.
//!
//! Tab, newline, carriage return and backslash become `\t`, `\n`, `\r` and `\\`, and a byte that is
//! not valid UTF-8 becomes `\xNN`. All other bytes are unchanged. The encoding is unambiguous, so
//! different values never look alike.
//!
//! All output to a terminal also passes through [`visible`], which escapes control characters.

use std::borrow::Cow;

/// Appends `bytes` to `line` as one cell of tab-separated output. Tabs, line breaks, backslashes
/// and invalid UTF-8 are escaped.
pub(crate) fn escape(bytes: &[u8], line: &mut Vec<u8>) {
    for chunk in bytes.utf8_chunks() {
        for byte in chunk.valid().bytes() {
            match byte {
                b'\t' => line.extend(br"\t"),
                b'\n' => line.extend(br"\n"),
                b'\r' => line.extend(br"\r"),
                b'\\' => line.extend(br"\\"),
                _ => line.push(byte),
            }
        }
        for byte in chunk.invalid() {
            line.extend(format!("\\x{byte:02x}").bytes());
        }
    }
}

/// Whether a character could control a terminal, or change the order in which a line is displayed.
/// These are the control characters of ASCII and Latin-1, the bidirectional controls (Unicode UAX
/// #9), and line breaks.
pub(crate) fn is_unsafe(sign: char) -> bool {
    sign.is_control()
        || matches!(sign, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(sign, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes text safe for a terminal by escaping all control characters except tab and newline. Those
/// that JSON allows unescaped, such as DEL, are written in JSON's own `\uNNNN` syntax. So JSON
/// output stays valid, with the same meaning.
pub(crate) fn visible(bytes: &[u8]) -> Cow<'_, str> {
    let must_go = |sign| is_unsafe(sign) && sign != '\t' && sign != '\n';
    if let Some(text) = str::from_utf8(bytes).ok().filter(|text| !text.contains(must_go)) {
        return text.into();
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for sign in chunk.valid().chars() {
            match sign {
                _ if !must_go(sign) => text.push(sign),
                '\r' => text.push_str(r"\r"),
                ..' ' => text.push_str(&format!(r"\x{:02x}", u32::from(sign))),
                _ => text.push_str(&format!(r"\u{:04x}", u32::from(sign))),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!(r"\x{byte:02x}")));
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn escaped(bytes: &[u8]) -> String {
        let mut line = Vec::new();
        escape(bytes, &mut line);
        String::from_utf8(line).expect("what is not UTF-8 is escaped")
    }

    /// Reverses [`escape`], as a script would.
    fn unescaped(cell: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut rest = cell.as_bytes();
        while let [first, tail @ ..] = rest {
            rest = tail;
            if *first != b'\\' {
                bytes.push(*first);
                continue;
            }
            let (byte, taken) = match rest {
                [b't', ..] => (b'\t', 1),
                [b'n', ..] => (b'\n', 1),
                [b'r', ..] => (b'\r', 1),
                [b'\\', ..] => (b'\\', 1),
                [b'x', high, low, ..] => {
                    let digits = [*high, *low];
                    let digits = std::str::from_utf8(&digits).unwrap();
                    (u8::from_str_radix(digits, 16).unwrap(), 3)
                }
                other => panic!("{other:?} is no escape"),
            };
            bytes.push(byte);
            rest = &rest[taken..];
        }
        bytes
    }

    #[test]
    fn only_what_breaks_a_cell_is_escaped() {
        assert_eq!(escaped("a ключ 🔑 \u{1b}".as_bytes()), "a ключ 🔑 \u{1b}");
        assert_eq!(escaped(b"a\tb\nc\rd\\e"), r"a\tb\nc\rd\\e");
        assert_eq!(escaped(b"\xff\xc3(\xe2\x82"), r"\xff\xc3(\xe2\x82");
    }

    #[test]
    fn a_terminal_gets_no_control_characters_but_tabs_and_newlines() {
        let plain = "a\tключ\n👩\u{200d}💻 \\";
        assert_eq!(visible(plain.as_bytes()), plain);
        assert_eq!(visible(b"\x1b[2J\x07\0\r\x9b\xff"), r"\x1b[2J\x07\x00\r\x9b\xff");
        assert_eq!(visible("\x7f\u{9b}\u{202e}\u{2066}".as_bytes()), r"\u007f\u009b\u202e\u2066");
    }

    proptest! {
        #[test]
        fn json_on_a_terminal_keeps_its_meaning(text in "[\0-\u{a0}\u{2020}-\u{2070}]{0,40}") {
            let json = serde_json::to_vec(&text).unwrap();
            let shown = visible(&json);
            prop_assert!(!shown.contains(is_unsafe));
            prop_assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
        }

        /// C6: a value with newlines and tabs can be distinguished from several values.
        #[test]
        fn escaping_is_reversible_and_leaves_one_cell(bytes: Vec<u8>) {
            let cell = escaped(&bytes);
            prop_assert!(!cell.contains(['\t', '\n', '\r']));
            prop_assert_eq!(unescaped(&cell), bytes);
        }

        #[test]
        fn texts_full_of_escapes_are_reversible_too(text in "[\\\\xtnr\t\n\rf0]{0,40}") {
            prop_assert_eq!(unescaped(&escaped(text.as_bytes())), text.into_bytes());
        }
    }
}
