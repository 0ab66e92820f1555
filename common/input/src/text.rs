//! Decodes text in the encodings that editors and shells save it in. Every file or stream that
//! people write is read through this module.
//!
//! A byte order mark is dropped, and UTF-16 and UTF-32 are converted to UTF-8. All other bytes pass
//! unchanged, so each file format decides how to treat line ends and invalid UTF-8. Stored values
//! are data, not text, and are never decoded.

mod encoding;

use std::io::{self, BufRead, ErrorKind, Read};

use crate::text::encoding::TextEncoding;

/// The byte order mark, as UTF-8.
pub const MARK: &str = "\u{feff}";

/// The size of one read from the input.
const READ_BYTES: usize = 64 * 1024;

/// A reader that converts a stream of text to UTF-8. It never waits for more input than one line,
/// so it also works for interactive input.
#[derive(Debug)]
pub struct Decoder<R> {
    input: R,
    /// The input's encoding; `None` until enough bytes have arrived to detect it.
    encoding: Option<TextEncoding>,
    /// A reusable buffer for reads from `input`.
    received: Vec<u8>,
    /// The bytes that have been read, but not decoded yet.
    raw: Vec<u8>,
    text: Vec<u8>,
    /// How many bytes of the decoded `text` the caller has consumed.
    taken: usize,
    is_over: bool,
}

impl<R: Read> Decoder<R> {
    /// Creates a decoder of `input`, without reading from it yet.
    pub fn new(input: R) -> Self {
        let received = vec![0; READ_BYTES];
        Self {
            input,
            encoding: None,
            received,
            raw: Vec::new(),
            text: Vec::new(),
            taken: 0,
            is_over: false,
        }
    }

    /// Returns the decoded text that is buffered, and so available without blocking.
    pub fn buffer(&self) -> &[u8] {
        &self.text[self.taken..]
    }

    fn decode(&mut self) -> io::Result<()> {
        if self.encoding.is_none()
            && let Some((encoding, mark_bytes)) = TextEncoding::detect(&self.raw, self.is_over)
        {
            self.raw.drain(..mark_bytes);
            self.encoding = Some(encoding);
        }
        self.text.clear();
        self.taken = 0;
        let Some(encoding) = self.encoding else { return Ok(()) };
        let is_valid = encoding.decode(&mut self.raw, &mut self.text);
        // Report invalid input only after the valid text before it has been returned.
        if self.text.is_empty() && (!is_valid || (self.is_over && !self.raw.is_empty())) {
            let name = encoding.name();
            return Err(invalid(format!(
                "it is {name}, but damaged or truncated; save it as UTF-8"
            )));
        }
        Ok(())
    }

    fn receive(&mut self) -> io::Result<()> {
        match self.input.read(&mut self.received) {
            Ok(0) => self.is_over = true,
            Ok(count) => self.raw.extend_from_slice(&self.received[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl<R: Read> BufRead for Decoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.buffer().is_empty() {
            self.decode()?;
            if self.is_over || !self.text.is_empty() {
                break;
            }
            self.receive()?;
        }
        Ok(self.buffer())
    }

    fn consume(&mut self, count: usize) {
        self.taken = self.text.len().min(self.taken + count);
    }
}

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

/// Reads all of `input` as text. Bytes that are not valid UTF-8 are kept as they are.
///
/// # Errors
///
/// Fails if reading fails, and with `InvalidData` if the input is damaged UTF-16 or UTF-32, or if
/// the text is longer than `bytes_max`.
pub fn read(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    Decoder::new(input).take(bytes_max.saturating_add(1)).read_to_end(&mut text)?;
    if text.len() as u64 > bytes_max {
        return Err(invalid(format!("it is longer than the limit of {bytes_max} bytes")));
    }
    Ok(text)
}

/// Reads all of `input` as text, which must be valid Unicode.
///
/// # Errors
///
/// Fails as [`read`] does, and with `InvalidData` if the text is not valid UTF-8. That error names
/// the first invalid line.
pub fn read_to_string(input: impl Read, bytes_max: u64) -> io::Result<String> {
    String::from_utf8(read(input, bytes_max)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        invalid(format!("line {line} is not UTF-8; {CONVERT_HINT}"))
    })
}

/// The advice for error messages about text that is not UTF-8.
pub const CONVERT_HINT: &str = "save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8";

/// Strips the byte order marks from the start of a line. Concatenating files with `cat` leaves one
/// where each file began.
pub fn unmarked(mut line: &[u8]) -> &[u8] {
    while let Some(rest) = line.strip_prefix(MARK.as_bytes()) {
        line = rest;
    }
    line
}

/// Strips quotes, byte order marks and white space from around a pasted word, such as a token.
pub fn unquoted(word: &str) -> &str {
    word.trim_matches(|c: char| c.is_whitespace() || "\"'`“”„‘’\u{feff}\u{200b}".contains(c))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn any_text_comes_back_from_any_encoding_in_any_pieces(
            text in "[ -~]\\PC{0,30}\r\n\\PC{0,9}",
            piece in 1..9_usize,
        ) {
            for bytes in [saved(&text), saved(&format!("{MARK}{text}"))].concat() {
                let read = read_to_string(ChunkedReader(bytes.chunks(piece)), 999).expect("valid");
                prop_assert_eq!(&read, &text);
            }
        }
    }

    #[test]
    fn other_bytes_pass_unchanged() {
        for bytes in
            [&b""[..], b"x", b"\xef\xbb", b"\xff", b"K\xf6ln\r\n", b"put k a\0b\0\n", &[0; 9]]
        {
            assert_eq!(read(bytes, 99).unwrap(), bytes);
        }
    }

    #[test]
    fn utf16_without_a_mark_may_begin_in_another_script() {
        assert_eq!(read_to_string(&*saved("ключ\n")[1], 99).unwrap(), "ключ\n");
    }

    #[test]
    fn a_line_is_delivered_without_waiting_for_the_next() {
        for bytes in saved("x\n") {
            let mut pieces = ChunkedReader([&*bytes, b"later"].into_iter());
            let mut line = String::new();
            Decoder::new(&mut pieces).read_line(&mut line).unwrap();
            assert_eq!((&*line, pieces.0.len()), ("x\n", 1));
        }
    }

    #[test]
    fn a_fault_is_named_after_the_text_before_it() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfea\0\0\xd8", b"\xff\xfea\0\0\xdcb\0"] {
            let mut text = Vec::new();
            let error = Decoder::new(bytes).read_to_end(&mut text).unwrap_err();
            assert!(text == b"a" && error.to_string().contains("UTF-16"), "{bytes:?}");
        }
        let error = read_to_string(&b"a\nK\xf6ln"[..], 99).unwrap_err();
        assert!(error.to_string().starts_with("line 2 is not UTF-8"));
    }

    #[test]
    fn a_text_above_the_limit_is_refused_and_not_cut() {
        assert_eq!(read(&b"abc"[..], 3).unwrap(), b"abc");
        assert!(read(&b"abcd"[..], 3).is_err());
    }

    /// In UTF-8, UTF-16 and UTF-32; little-endian first.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        vec![
            text.into(),
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
        ]
    }

    /// Delivers one piece for each read.
    struct ChunkedReader<I>(I);

    impl<'a, I: Iterator<Item = &'a [u8]>> Read for ChunkedReader<I> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.next().unwrap_or_default().read(buffer)
        }
    }
}
