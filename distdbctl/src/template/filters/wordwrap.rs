//! The filter `wordwrap`. It is written here because the crate `textwrap` breaks lines at other
//! positions than Python does.

use std::collections::VecDeque;

use minijinja::{Error, Value};

use crate::template::arguments::{bind, check_length};
use crate::template::python;

pub(crate) fn wordwrap(arguments: &[Value]) -> Result<Value, Error> {
    let [value, width, long_words, newline, hyphens] =
        bind(arguments, "value width break_long_words wrapstring break_on_hyphens")?;
    let layout = WordWrapOptions {
        width: if width.given.is_some() { width.size()? } else { 79 },
        breaks_long_words: long_words.flag_or(true),
        breaks_at_hyphens: hyphens.flag_or(true),
    };
    if layout.width == 0 {
        return Err(width.expected("positive"));
    }
    if hyphens.flag_or(false) && hyphens.value()?.kind() != minijinja::value::ValueKind::Bool {
        return Err(hyphens.expected("true or false"));
    }
    let newline = if newline.optional().is_some() { newline.string()? } else { "\n" };
    let paragraphs = python::lines(value.string()?, false)?;
    let text =
        Vec::from_iter(paragraphs.into_iter().map(|paragraph| layout.wrap(paragraph))).join("\n");
    check_length(text.matches('\n').count().saturating_mul(newline.len()))?;
    Ok(text.replace('\n', newline).into())
}

struct WordWrapOptions {
    width: usize,
    breaks_long_words: bool,
    breaks_at_hyphens: bool,
}

impl WordWrapOptions {
    fn wrap(&self, paragraph: &str) -> String {
        let paragraph = Vec::from_iter(paragraph.chars());
        let mut pieces = self.pieces(&paragraph);
        let mut text = String::new();
        let is_blank = |piece: &&[char]| {
            piece.iter().all(|character| character.is_whitespace() || *character == '\x1f')
        };
        while let Some(first) = pieces.front() {
            if !text.is_empty() && is_blank(first) {
                pieces.pop_front();
            }
            let mut line = self.take_line(&mut pieces);
            if line.last().is_some_and(is_blank) {
                line.pop();
            }
            if !line.is_empty() && !text.is_empty() {
                text.push('\n');
            }
            text.extend(line.concat());
        }
        text
    }

    /// Splits a paragraph into the pieces after which a line may end: runs of blanks, and words or
    /// their hyphenated parts.
    fn pieces<'a>(&self, paragraph: &'a [char]) -> VecDeque<&'a [char]> {
        let is_blank = |character: &char| matches!(character, ' ' | '\t');
        let mut pieces = VecDeque::new();
        for word in paragraph.chunk_by(|left, right| is_blank(left) == is_blank(right)) {
            let mut start = 0;
            for end in 1..=word.len() {
                if end == word.len() || self.breaks_at_hyphens && may_break(word, end) {
                    pieces.push_back(&word[start..end]);
                    start = end;
                }
            }
        }
        pieces
    }

    fn take_line<'a>(&self, pieces: &mut VecDeque<&'a [char]>) -> Vec<&'a [char]> {
        let mut line = Vec::new();
        let mut free = self.width;
        while let Some(piece) = pieces.front().filter(|piece| piece.len() <= free) {
            free -= piece.len();
            line.extend(pieces.pop_front());
        }
        let Some(&long) = pieces.front().filter(|piece| piece.len() > self.width) else {
            return line;
        };
        if self.breaks_long_words {
            let hyphen = long[..free].iter().rposition(|character| *character == '-');
            let hyphen =
                hyphen.filter(|at| self.breaks_at_hyphens && dashes(long[..*at].iter()) < *at);
            let (head, tail) = long.split_at(hyphen.map_or(free, |at| at + 1));
            line.push(head);
            pieces[0] = tail;
        } else if line.is_empty() {
            line.extend(pieces.pop_front());
        }
        line
    }
}

/// Whether the filter `wordwrap` may break the line inside `word`, at position `at`. That is
/// allowed after the hyphen in `well-known`, which needs two letters on each side. It is also
/// allowed before and after the dash in `this--that`.
fn may_break(word: &[char], at: usize) -> bool {
    let (before, after) = word.split_at(at);
    if before.ends_with(&['-']) == after.starts_with(&['-']) {
        return false;
    }
    let start = at - dashes(before.iter().rev());
    let end = at + dashes(after.iter());
    let left = &word[..start];
    let right = &word[end..];
    if end - start == 1 {
        return at == end && has_two_letters(left.iter().rev()) && has_two_letters(right.iter());
    }
    left.last()
        .is_some_and(|character| is_word_character(*character) || "!\"'&.,?".contains(*character))
        && right.first().is_some_and(|character| is_word_character(*character))
}

fn dashes<'a>(text: impl Iterator<Item = &'a char>) -> usize {
    text.take_while(|character| **character == '-').count()
}

/// Whether `text` begins like `ab` or `a-b`. The filter `wordwrap` breaks a word at a hyphen only
/// if this holds on both sides.
fn has_two_letters<'a>(mut text: impl Iterator<Item = &'a char>) -> bool {
    let is_letter = |character: &char| character.is_alphabetic() || *character == '_';
    text.next().is_some_and(is_letter)
        && text.take(2).find(|character| **character != '-').is_some_and(is_letter)
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}
