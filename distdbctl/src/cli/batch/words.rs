//! Splits a command into words as a POSIX shell does (Shell Command Language §2.2, §2.3).
//!
//! Nothing is expanded, and there are no operators. The crates `shell-words` and `shlex` have no
//! `$'...'`, and can't continue on the next line.

use crate::formats::dollar_quote;

/// Splits one command into words, reading it line by line.
#[derive(Debug, Default)]
pub(super) struct ShellWords {
    words: Vec<Vec<u8>>,
    /// Whether the next byte continues the last word.
    is_in_word: bool,
    quote: Option<QuoteState>,
    /// The positions, as (index in `words`, byte offset), of the CRs of line breaks inside quotes.
    /// `finish` removes these CRs if the input uses CRLF line endings.
    quoted_crs: Vec<(usize, usize)>,
    has_odd_quote: bool,
    /// Whether the quote character that opened the current quoted text was probably meant as
    /// punctuation, like the apostrophe in `it's`.
    is_punctuation: bool,
    /// Whether the parser has just passed the closing quote of a value. It helps to detect an
    /// unescaped quote: in `put KEY 'it's here'`, plain text follows the supposed end of the value.
    is_after_value: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuoteState {
    Single,
    Double,
    Dollar,
}

/// A shell-syntax mistake in a batch's input that makes it impossible to tell where the current
/// command ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ShellSyntaxError {
    #[error("an apostrophe opens a quote; write \\' or put the word in double quotes")]
    Apostrophe,
    #[error("a double quote is not closed; if it is text, put the word in single quotes")]
    DoubleQuote,
    #[error("here-documents are not supported; put the value in quotes, which may span lines")]
    HereDocument,
    #[error("lines end with CR alone; convert them: tr '\\r' '\\n'")]
    CarriageReturns,
}

impl ShellWords {
    /// Reads one line, including its line ending, and returns whether the command is complete.
    pub(super) fn read(&mut self, line: &[u8]) -> Result<bool, ShellSyntaxError> {
        let body = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")).unwrap_or(line);
        let end = &line[body.len()..];
        let blanks = body.len() - body.trim_ascii_end().len();
        let mut rest = body;
        while let [byte, tail @ ..] = rest {
            let before = body[..body.len() - rest.len()].last().copied();
            rest = match (self.quote, byte) {
                (None | Some(QuoteState::Double), b'\\') if tail.is_empty() && !end.is_empty() => {
                    return Ok(false);
                }
                (Some(quote), _) => self.quoted(quote, *byte, tail),
                (None, _) if rest.len() <= blanks => break,
                (None, b'\r') if end.is_empty() => return Err(ShellSyntaxError::CarriageReturns),
                (None, b'#') if !self.is_in_word => {
                    // Skip a `#` comment. If there is no LF, the input may use bare CRs as line
                    // endings. Then skip only up to the first CR, so that the next iteration
                    // reports the error `CarriageReturns`.
                    let length = memchr::memchr(b'\r', rest).filter(|_| end.is_empty());
                    &rest[length.unwrap_or(rest.len())..]
                }
                (None, _) => self.unquoted(before, *byte, tail)?,
            };
        }
        if self.quote.is_none() {
            return Ok(true);
        }
        // A quote is still open at the end of the line. A likely cause is a Windows path such as
        // "C:\dir\", whose final backslash escapes the closing quote by accident.
        let is_path = matches!(&self.word()[..], [b'A'..=b'Z', b':', b'\\', path @ .., b'"'] if !path.contains(&b'"'));
        match self.quote {
            Some(QuoteState::Double) if self.is_punctuation || is_path => {
                return Err(ShellSyntaxError::DoubleQuote);
            }
            Some(_) if self.is_punctuation => return Err(ShellSyntaxError::Apostrophe),
            Some(_) | None => {}
        }
        if end == b"\r\n" {
            let offset = self.word().len();
            self.quoted_crs.push((self.words.len() - 1, offset));
        }
        self.word().extend(end);
        Ok(false)
    }

    /// Returns the character that would close the open quote, or `None` outside quotes.
    pub(super) fn open_quote(&self) -> Option<char> {
        self.quote.map(|quote| if quote == QuoteState::Double { '"' } else { '\'' })
    }

    /// Whether the command probably has an unescaped quote inside a value. The signs are a quote in
    /// the middle of a word, or more text after a quoted value.
    pub(super) fn has_odd_quote(&self) -> bool {
        self.has_odd_quote
    }

    /// Returns the command's words. `is_crlf` says that the input has CRLF line endings; a CRLF
    /// inside quotes is then reduced to LF. Otherwise its CR is kept as data.
    pub(super) fn finish(mut self, is_crlf: bool) -> Vec<Vec<u8>> {
        let mut quoted_crs = self.quoted_crs.iter().filter(|_| is_crlf).peekable();
        for (index, word) in self.words.iter_mut().enumerate() {
            if quoted_crs.peek().is_some() {
                let mut offsets = 0..;
                word.retain(|_| {
                    let offset = offsets.next();
                    quoted_crs
                        .next_if(|(word_index, cr_offset)| {
                            (*word_index, Some(*cr_offset)) == (index, offset)
                        })
                        .is_none()
                });
            }
        }
        self.words
    }

    fn unquoted<'a>(
        &mut self,
        before: Option<u8>,
        byte: u8,
        tail: &'a [u8],
    ) -> Result<&'a [u8], ShellSyntaxError> {
        let (quote, rest) = match (byte, tail) {
            (b'\'', _) => (QuoteState::Single, tail),
            (b'"', _) => (QuoteState::Double, tail),
            (b'$', [b'\'', rest @ ..]) => (QuoteState::Dollar, rest),
            (b' ' | b'\t', _) => {
                self.is_in_word = false;
                return Ok(tail);
            }
            (b'<', [b'<', rest @ ..]) if is_delimiter(rest) => {
                if !self.is_in_word {
                    return Err(ShellSyntaxError::HereDocument);
                }
                self.has_odd_quote = true;
                self.word().push(byte);
                return Ok(tail);
            }
            (b'$', [b'$', rest @ ..]) => {
                self.word().extend(b"$$");
                return Ok(rest);
            }
            (b'\\', [byte, rest @ ..]) => {
                self.word().push(*byte);
                return Ok(rest);
            }
            _ => {
                // After a quoted value, only a flag is expected. Other text suggests an unescaped
                // quote.
                let is_flag = byte == b'-' && !self.is_in_word;
                self.has_odd_quote |= std::mem::take(&mut self.is_after_value) && !is_flag;
                self.word().push(byte);
                return Ok(tail);
            }
        };
        let is_in_text =
            before.is_some_and(|previous| previous.is_ascii_alphanumeric() || !previous.is_ascii());
        self.has_odd_quote |= is_in_text;
        self.is_punctuation = is_in_text && is_punctuation(self.word(), byte, rest);
        self.quote = Some(quote);
        self.word();
        Ok(rest)
    }

    fn quoted<'a>(&mut self, quote: QuoteState, byte: u8, tail: &'a [u8]) -> &'a [u8] {
        match (quote, byte, tail) {
            (QuoteState::Single | QuoteState::Dollar, b'\'', _) | (QuoteState::Double, b'"', _) => {
                self.quote = None;
                // Any word after the command and the key counts as a value.
                self.is_after_value = self.words.len() > 2;
                self.has_odd_quote |= tail.first().is_some_and(u8::is_ascii_alphanumeric);
                tail
            }
            (QuoteState::Dollar, b'\\', _) => dollar_quote::unescape(tail, self.word()),
            (QuoteState::Double, b'\\', [byte @ (b'$' | b'`' | b'"' | b'\\'), rest @ ..]) => {
                self.word().push(*byte);
                rest
            }
            _ => {
                self.word().push(byte);
                tail
            }
        }
    }

    /// Returns the current word, starting a new one if the previous word has ended.
    fn word(&mut self) -> &mut Vec<u8> {
        if !std::mem::replace(&mut self.is_in_word, true) {
            self.words.push(Vec::new());
        }
        self.words.last_mut().expect("a word has begun")
    }
}

/// Whether `quote`, between the texts `before` and `after`, is probably punctuation, as in `it's`,
/// `users'`, `O'Brien`, `l'eau` or `5"`.
///
/// If such a quote is not closed on its line, `distdbctl batch` stops. If it read on, the opening
/// quote of a later multi-line value would close the stray quote, and that value's lines would run
/// as commands.
fn is_punctuation(before: &[u8], quote: u8, after: &[u8]) -> bool {
    let ending = after.split(|byte| !byte.is_ascii_alphabetic()).next().unwrap_or_default();
    let is_elided = matches!(before, [.., b'O' | b'D'] | [b'l' | b'd' | b'L']);
    after.first().is_none_or(u8::is_ascii_whitespace)
        || quote == b'\''
            && (matches!(ending, b"s" | b"t" | b"d" | b"m" | b"re" | b"ll" | b"ve")
                || is_elided && !ending.is_empty())
}

/// Whether `text`, which follows `<<`, looks like the delimiter of a here-document: one name,
/// perhaps quoted.
fn is_delimiter(text: &[u8]) -> bool {
    let name = text.strip_prefix(b"-").unwrap_or(text).trim_ascii_start();
    let name = name.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    !name.is_empty()
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-.'\"\\".contains(byte))
}

#[cfg(test)]
mod tests;
