//! The encodings of Unicode, and how the first bytes of a text tell them apart.

/// The encoding of a text file or stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TextEncoding {
    /// UTF-8, or any other encoding that is compatible with ASCII.
    Utf8,
    Utf16 {
        is_big_endian: bool,
    },
    Utf32 {
        is_big_endian: bool,
    },
}

impl TextEncoding {
    /// Detects the encoding from the first bytes of a text, and returns it with the length of its
    /// byte order mark. Returns `None` if more bytes are needed; `is_all` says that no more will
    /// come.
    ///
    /// Without a mark, the zeros around a leading ASCII character reveal the encoding (RFC 4627
    /// §3).
    pub(super) fn detect(start: &[u8], is_all: bool) -> Option<(Self, usize)> {
        let utf16 = |is_big_endian| Self::Utf16 { is_big_endian };
        let utf32 = |is_big_endian| Self::Utf32 { is_big_endian };
        let is_open = match start {
            [] | [_] => true,
            [_, _] | [_, _, _] => start.contains(&0) || start[0] >= 0xef,
            _ => false,
        };
        Some(match start {
            _ if is_open && !is_all => return None,
            [0xef, 0xbb, 0xbf, ..] => (Self::Utf8, 3),
            [0xff, 0xfe, 0, 0, ..] => (utf32(false), 4),
            [0, 0, 0xfe, 0xff, ..] => (utf32(true), 4),
            [0xff, 0xfe, ..] => (utf16(false), 2),
            [0xfe, 0xff, ..] => (utf16(true), 2),
            [1..=0xff, 0, 0, 0, ..] => (utf32(false), 0),
            [0, 0, 0, 1..=0xff, ..] => (utf32(true), 0),
            [1..=0xff, 0, ..] => (utf16(false), 0),
            [0, 1..=0xff, ..] => (utf16(true), 0),
            _ if has_wide_line_end(start) => (utf16(false), 0),
            _ => (Self::Utf8, 0),
        })
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Utf8 => "UTF-8",
            Self::Utf16 { .. } => "UTF-16",
            Self::Utf32 { .. } => "UTF-32",
        }
    }

    /// Converts the complete characters in `raw` to UTF-8, and moves them to `text`, which must be
    /// empty. Stops at an invalid character, and then returns `false`.
    pub(super) fn decode(self, raw: &mut Vec<u8>, text: &mut Vec<u8>) -> bool {
        let (unit_bytes, is_big_endian) = match self {
            Self::Utf8 => {
                std::mem::swap(raw, text);
                return true;
            }
            Self::Utf16 { is_big_endian } => (2, is_big_endian),
            Self::Utf32 { is_big_endian } => (4, is_big_endian),
        };
        let add = |sum: u32, byte: &u8| (sum << 8) | u32::from(*byte);
        let mut units = raw.chunks_exact(unit_bytes).map(|unit| {
            if is_big_endian { unit.iter().fold(0, add) } else { unit.iter().rfold(0, add) }
        });
        let mut left = units.len();
        let whole = left;
        let is_valid = loop {
            let code = match units.next() {
                None => break true,
                Some(high @ 0xd800..0xdc00) if unit_bytes == 2 => match units.next() {
                    None => break true,
                    Some(low @ 0xdc00..0xe000) => 0x1_0000 + ((high - 0xd800) << 10) + low - 0xdc00,
                    Some(_) => break false,
                },
                Some(code) => code,
            };
            let Some(character) = char::from_u32(code) else { break false };
            text.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
            left = units.len();
        };
        raw.drain(..(whole - left) * unit_bytes);
        is_valid
    }
}

/// Whether the first newline is followed by a zero byte, as in the little-endian UTF-16 of Windows.
/// No line of UTF-8 text begins with a zero.
fn has_wide_line_end(start: &[u8]) -> bool {
    let end = start.iter().position(|byte| *byte == b'\n');
    end.is_some_and(|end| end % 2 == 0 && start.get(end + 1) == Some(&0))
}
