//! JSON with the two additions that .NET allows in a file of settings: comments (`//` and `/* */`),
//! and a comma after the last field or item.

use crate::formats::json_nesting::JsonNesting;

/// Tracks the comments and the nesting of JSON text that arrives in pieces.
#[derive(Debug, Default)]
pub(crate) struct CommentedJsonScanner {
    /// The nesting of the text outside comments.
    pub(crate) nesting: JsonNesting,
    position: CommentPosition,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum CommentPosition {
    #[default]
    Outside,
    AfterFirstSlash,
    InLine,
    InBlock,
    AfterStarInBlock,
}

impl CommentedJsonScanner {
    /// Takes the next byte. Returns `false` for white space, for a byte of a comment, and for a
    /// slash that may begin a comment.
    pub(crate) fn take(&mut self, byte: u8) -> bool {
        use CommentPosition::{AfterFirstSlash, AfterStarInBlock, InBlock, InLine, Outside};
        self.position = match (self.position, byte) {
            (Outside, b'/') if !self.nesting.is_in_string() => AfterFirstSlash,
            (InLine, b'\n' | b'\r') | (AfterStarInBlock, b'/') => Outside,
            (AfterFirstSlash, b'/') | (InLine, _) => InLine,
            (InBlock | AfterStarInBlock, b'*') => AfterStarInBlock,
            (AfterFirstSlash, b'*') | (InBlock | AfterStarInBlock, _) => InBlock,
            (Outside | AfterFirstSlash, _) => {
                self.position = Outside;
                self.nesting.take(byte);
                return !byte.is_ascii_whitespace();
            }
        };
        false
    }
}

/// Overwrites the comments and trailing commas in `text` with spaces, so that a JSON parser accepts
/// it, and reports the original lines. An unclosed comment stays, for the parser to refuse.
pub(crate) fn blank_out_additions(text: &mut [u8]) {
    let mut scanner = CommentedJsonScanner::default();
    let mut comment_start = 0;
    // The last byte that was neither white space nor in a comment.
    let mut previous = b',';
    let mut comma_after_value = None;
    for at in 0..text.len() {
        let byte = text[at];
        let before = scanner.position;
        if scanner.take(byte) {
            if let (Some(comma), b']' | b'}') = (comma_after_value, byte) {
                text[comma] = b' ';
            }
            let is_comma = byte == b',' && !scanner.nesting.is_in_string();
            comma_after_value = Some(at).filter(|_| is_comma && !b",:[{".contains(&previous));
            previous = byte;
        }
        match (before, scanner.position) {
            (CommentPosition::Outside, _) => comment_start = at,
            (CommentPosition::AfterFirstSlash, _) => {}
            (_, CommentPosition::Outside) => blank_out(&mut text[comment_start..=at]),
            _ => {}
        }
    }
    if scanner.position == CommentPosition::InLine {
        blank_out(&mut text[comment_start..]);
    }
}

fn blank_out(comment: &mut [u8]) {
    for byte in comment.iter_mut().filter(|byte| !byte.is_ascii_whitespace()) {
        *byte = b' ';
    }
}
