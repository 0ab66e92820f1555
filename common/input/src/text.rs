//! Decodes text in the encodings that editors and shells save it in. Every file or stream that
//! people write is read through this module.
//!
//! Text is UTF-8, or UTF-16 with a byte order mark. The mark is dropped, and each file format
//! decides how to treat line ends. Stored values are data, not text, and are never decoded.

use std::io::{self, BufRead, ErrorKind, Read};

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// The byte order mark, as UTF-8.
pub const MARK: &str = "\u{feff}";

/// The size of one read from the input.
const READ_BYTES: usize = 64 * 1024;

/// A reader that converts a stream of text to UTF-8. It never waits for more input than one line,
/// so it also works for interactive input.
///
/// Reading fails with `InvalidData` at malformed input or a NUL, after the text before it.
pub struct Decoder<R> {
    input: R,
    decoder: encoding_rs::Decoder,
    /// A reusable buffer for reads from `input`.
    received: Vec<u8>,
    text: String,
    /// How many bytes of the decoded `text` the caller has consumed.
    taken: usize,
    /// How many line ends have been decoded.
    lines: usize,
    /// What is wrong with the input that follows `text`.
    fault: Option<String>,
    is_over: bool,
}

impl<R: Read> Decoder<R> {
    /// Creates a decoder of `input`, without reading from it yet.
    pub fn new(input: R) -> Self {
        Self {
            input,
            decoder: UTF_8.new_decoder(),
            received: vec![0; READ_BYTES],
            text: String::new(),
            taken: 0,
            lines: 0,
            fault: None,
            is_over: false,
        }
    }

    /// Returns the decoded text that is buffered, and so available without blocking.
    pub fn buffer(&self) -> &[u8] {
        &self.text.as_bytes()[self.taken..]
    }

    /// Replaces `text` by the result of one read.
    fn receive(&mut self) -> io::Result<()> {
        let Self { input, decoder, received, text, .. } = self;
        let count = input.read(received)?;
        self.is_over = count == 0;
        self.taken = 0;
        text.clear();
        let bytes_max = decoder.max_utf8_buffer_length_without_replacement(count);
        text.reserve(bytes_max.expect("a read is short"));
        let (result, _) =
            decoder.decode_to_string_without_replacement(&received[..count], text, self.is_over);
        let nul = text.find('\0');
        text.truncate(nul.unwrap_or(text.len()));
        self.lines += text.matches('\n').count();
        let line = self.lines + 1;
        if nul.is_some() {
            self.fault = Some(format!("line {line} contains NUL; {NUL_HINT}"));
        } else if result != DecoderResult::InputEmpty {
            let encoding = decoder.encoding();
            let hint = if encoding == UTF_8 { CONVERT_HINT } else { "it is damaged or truncated" };
            self.fault = Some(format!("line {line} is not {}; {hint}", encoding.name()));
        }
        Ok(())
    }
}

impl<R: Read> BufRead for Decoder<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.buffer().is_empty() {
            match &self.fault {
                Some(fault) => return Err(invalid(fault.clone())),
                None if self.is_over => break,
                None => self.receive()?,
            }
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

/// Reads all of `input` as text.
///
/// # Errors
///
/// Fails if reading fails. Fails with `InvalidData` if the input is malformed or contains NUL,
/// naming the line, and if the text is longer than `bytes_max`.
pub fn read_to_string(input: impl Read, bytes_max: u64) -> io::Result<String> {
    let text = read_up_to(Decoder::new(input), bytes_max)?;
    Ok(String::from_utf8(text).expect("the decoder returns UTF-8"))
}

/// Like [`read_to_string`], but passes an encoding such as Latin-1 through unchanged.
///
/// # Errors
///
/// As for [`read_to_string`], if the input has the mark of UTF-16 or contains NUL.
pub fn read(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let bytes = read_up_to(input, bytes_max)?;
    let (encoding, mark_bytes) = Encoding::for_bom(&bytes).unwrap_or((UTF_8, 0));
    if encoding == UTF_8 && !bytes.contains(&0) {
        return Ok(bytes[mark_bytes..].to_vec());
    }
    read_up_to(Decoder::new(&*bytes), u64::MAX)
}

fn read_up_to(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(invalid(format!("it is longer than the limit of {bytes_max} bytes")));
    }
    Ok(bytes)
}

const NUL_HINT: &str = "if it is UTF-32, or UTF-16 without a byte order mark, convert it with \
                        iconv -f UTF-32 -t UTF-8, or iconv -f UTF-16LE -t UTF-8";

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
            for bytes in saved(&text) {
                let read = read_to_string(ChunkedReader(bytes.chunks(piece)), 999).expect("valid");
                prop_assert_eq!(&read, &text);
            }
        }
    }

    #[test]
    fn other_encodings_pass_unchanged_where_that_is_wanted() {
        for bytes in [&b""[..], b"x", b"\xef\xbb", b"\xff", b"K\xf6ln\r\n"] {
            assert_eq!(read(bytes, 99).unwrap(), bytes);
            assert_eq!(read(&*[MARK.as_bytes(), bytes].concat(), 99).unwrap(), bytes);
        }
    }

    #[test]
    fn nul_is_refused_with_the_way_to_convert_the_text() {
        let utf32 = b"\xff\xfe\0\0a\0\0\0";
        for bytes in [&b"a\0\n\0"[..], b"\0a\0\n", utf32, b"\0\0\xfe\xff\0\0\0a", b"put k a\0b"] {
            let errors = [read(bytes, 99).unwrap_err(), read_to_string(bytes, 99).unwrap_err()];
            for error in errors.map(|error| error.to_string()) {
                assert!(error.starts_with("line 1 contains NUL") && error.contains("iconv"));
            }
        }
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

    /// In UTF-8 without and with a mark, and in UTF-16 of both byte orders.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        let marked = format!("{MARK}{text}");
        vec![
            text.into(),
            marked.clone().into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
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
