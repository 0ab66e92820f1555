//! Finds the end of a JSON object or array in text that arrives in pieces.

/// Tracks the nesting depth of JSON text, and whether a string is open. It does not validate the
/// text; that is left to the JSON parser.
#[derive(Debug, Default)]
pub(crate) struct JsonNesting {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl JsonNesting {
    pub(crate) fn take(&mut self, byte: u8) {
        match (byte, self.is_in_string) {
            _ if self.is_escaped => self.is_escaped = false,
            (b'\\', true) => self.is_escaped = true,
            (b'"', _) => self.is_in_string = !self.is_in_string,
            (b'{' | b'[', false) => self.depth += 1,
            (b'}' | b']', false) => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    pub(crate) fn depth(&self) -> usize {
        self.depth
    }

    pub(crate) fn is_in_string(&self) -> bool {
        self.is_in_string
    }

    pub(crate) fn is_open(&self) -> bool {
        self.depth > 0 || self.is_in_string
    }
}
