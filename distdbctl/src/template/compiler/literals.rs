//! Hides a template's string and number literals from MiniJinja's compiler.
//!
//! That compiler would fold `"4" > 100` into a constant by its own rules, and it reads some escapes
//! differently from Python. So each literal is replaced with a variable, and its value is put back
//! into the compiled program.

use std::ops::Range;

use minijinja::Value;
use minijinja::machinery::{Span, Token, parse, parse_expr, tokenize};
use minijinja::syntax::SyntaxConfig;

use crate::template::TemplateError;
use crate::template::compiler::size_check;

/// The name prefix of the placeholder variables that hide a template's literals from MiniJinja's
/// compiler. The literal's index completes the name.
const VARIABLE: &str = "__distdb_literal_";

/// A template's source in which each string or number literal is replaced by a placeholder
/// variable, and the values of those literals. MiniJinja's compiler would otherwise fold an
/// expression such as `"4" > 100` into a constant, by rules that differ from Python's.
#[derive(Debug, Default)]
pub(crate) struct ExtractedJinjaLiterals {
    /// The template's source, with each string or number literal replaced by a placeholder
    /// variable. That keeps MiniJinja from folding constants by rules that differ from Python's.
    /// Line numbers are unchanged.
    pub(crate) source: String,
    values: Vec<Value>,
    pub(crate) arguments: Vec<JinjaLiteralArgument>,
}

/// A string literal that is the first or second argument of a filter or function.
#[derive(Debug)]
pub(crate) struct JinjaLiteralArgument {
    pub(crate) line: usize,
    pub(crate) callee: String,
    pub(crate) position: usize,
    pub(crate) text: String,
}

impl ExtractedJinjaLiterals {
    pub(crate) fn extract(source: &str, syntax: &SyntaxConfig) -> Result<Self, TemplateError> {
        size_check::check(source, syntax)?;
        parse(source, "", syntax.clone())?;
        let tokens = tokenize(source, false, syntax.clone()).collect::<Result<Vec<_>, _>>()?;
        let (tokens, spans): (Vec<Token<'_>>, Vec<Span>) = tokens.into_iter().unzip();
        let mut literals = Self::default();
        let mut copied = 0;
        let mut next = 0;
        // As in Python, adjacent string literals form a single string.
        for run in tokens.chunk_by(|left, right| is_string(left) && is_string(right)) {
            let before = &tokens[..next];
            let first = spans[next];
            next += run.len();
            let is_number = matches!(run, [Token::Int(_) | Token::Float(_)]);
            let is_ordered_none = matches!(
                (before, run),
                (
                    [.., Token::Lt | Token::Lte | Token::Gt | Token::Gte],
                    [Token::Ident("none" | "None")]
                )
            );
            if !(is_number || is_ordered_none || is_string(&run[0]))
                || matches!(before, [.., Token::Dot])
            {
                continue;
            }
            let Range { start, end } =
                first.start_offset as usize..spans[next - 1].end_offset as usize;
            let written = &source[start..end];
            let line = usize::from(first.start_line);
            if matches!((run, written.as_bytes()), ([Token::Int(1..)], [b'0', b'0'..=b'9', ..])) {
                let why = format!("a number can't begin with 0; put {written} in quotes");
                return Err(TemplateError { line, why });
            }
            let why = "this literal is not supported".to_owned();
            let value = value_of(written).ok_or(TemplateError { line, why })?;
            if let (Some(text), Some((callee, position)), [Token::Comma | Token::ParenClose, ..]) =
                (value.as_str(), callee(before), &tokens[next..])
            {
                let callee = callee.to_owned();
                let text = text.to_owned();
                literals.arguments.push(JinjaLiteralArgument { line, callee, position, text });
            }
            let number = literals.values.len();
            let newlines = String::from_iter(written.matches('\n'));
            literals.source += &format!("{} {VARIABLE}{number} {newlines}", &source[copied..start]);
            literals.values.push(value);
            copied = end;
        }
        literals.source += &source[copied..];
        Ok(literals)
    }

    /// Looks up the literal that was hidden from MiniJinja's compiler behind the placeholder
    /// `variable`. Returns `None` if `variable` is not such a placeholder.
    pub(crate) fn value(&self, variable: &str) -> Option<&Value> {
        self.values.get(variable.strip_prefix(VARIABLE)?.parse::<usize>().ok()?)
    }
}

fn is_string(token: &Token<'_>) -> bool {
    matches!(token, Token::Str(_) | Token::String(_))
}

fn callee<'a>(before: &[Token<'a>]) -> Option<(&'a str, usize)> {
    match before {
        [.., Token::Ident(name), Token::ParenOpen] => Some((name, 0)),
        [.., Token::Ident(name), Token::ParenOpen, _, Token::Comma] => Some((name, 1)),
        _ => None,
    }
}

/// Parses a template's string or number literal as Python would. MiniJinja's parser reads some
/// escapes differently, so those are rewritten first. Returns `None` if the literal is not
/// supported.
fn value_of(written: &str) -> Option<Value> {
    let mut text = String::new();
    let mut rest = written.chars();
    while let Some(next) = rest.next() {
        if next != '\\' {
            text.push(next);
            continue;
        }
        match rest.next()? {
            '/' => text += r"\\/",
            'a' => text += r"\x07",
            'v' => text += r"\x0b",
            '\n' => {}
            'U' | 'N' | '\r' | '\u{80}'.. => return None,
            other => text.extend(['\\', other]),
        }
    }
    parse_expr(&text).ok()?.as_const()
}
