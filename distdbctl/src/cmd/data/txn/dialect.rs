//! Distinguishes distdb's text form from the input of `etcdctl txn`, and parses the latter.
//!
//! etcdctl's input has three sections with one item per line, and an empty line after each: the
//! conditions, the operations to run if they hold, and the operations to run if not.

use distdb_protocol::ops::request::Request;

use super::grammar::{TxnBranch, TxnOpSeparators, TxnParser};
use super::lexer::{LINE_ENDS, TxnDiagnostic, TxnDialect};

/// The beginnings of the prompts of `etcdctl txn -i`. etcd's documentation shows them among the
/// input, so users paste them too.
const PROMPTS: [&str; 3] = ["compares:", "success requests (", "failure requests ("];

/// Parses a transaction in distdb's or etcdctl's text form. Also returns the deleted prefixes.
pub(super) fn parse(text: &str) -> Result<(Request, Vec<String>), TxnDiagnostic> {
    let mut parser = TxnParser::new(text);
    if is_etcdctl_syntax(text) {
        return etcd(text, parser.words.next());
    }
    parser.txn()?;
    check_unambiguous(text, &parser)?;
    Ok(parser.finish())
}

/// Whether the text begins with one of etcdctl's conditions or prompts.
pub(super) fn is_etcdctl_syntax(text: &str) -> bool {
    let parser = TxnParser::new(text);
    let (first, after) = parser.words.look_ahead();
    let is_condition = after == Some('(') && !parser.words.is_at(&["if"]);
    is_condition || PROMPTS.contains(&first)
}

/// Parses etcdctl's form, starting with the line that contains the byte offset `first`.
fn etcd(text: &str, first: usize) -> Result<(Request, Vec<String>), TxnDiagnostic> {
    let mut parser = TxnParser::new(text);
    let mut section = 0;
    for (start, line) in lines(text).filter(|(start, line)| start + line.len() >= first) {
        let dialect =
            if section == 0 { TxnDialect::EtcdCondition } else { TxnDialect::EtcdOperation };
        parser.words.resume(&text[..start + line.len()], start, dialect);
        section += usize::from(line.trim().is_empty());
        if !parser.words.is_at_end()
            && !PROMPTS.iter().any(|prompt| line.trim().starts_with(prompt))
        {
            etcd_line(&mut parser, section)?;
        }
    }
    Ok(parser.finish())
}

fn etcd_line(parser: &mut TxnParser<'_>, section: usize) -> Result<(), TxnDiagnostic> {
    let expected = match section {
        0 if parser.words.look_ahead().1 != Some('(') => {
            "a condition such as value(\"KEY\") = \"1\", or an empty line"
        }
        0 => {
            parser.add_condition()?;
            "a new line (or 'if' at the start of the text)"
        }
        1 | 2 => {
            parser.add_op(if section == 1 { TxnBranch::Then } else { TxnBranch::Else })?;
            "a new line (etcdctl's options for sorting, limits and revisions don't work)"
        }
        _ => "nothing after the third empty line of etcdctl's syntax",
    };
    if parser.words.is_at_end() { Ok(()) } else { Err(parser.words.expected(expected)) }
}

/// Refuses a transaction that means one thing to distdb and another to etcdctl.
///
/// In etcdctl's syntax, empty lines separate three sections: conditions, then branch, else branch.
/// So for the text `"\nput a 1\n\nput b 2"`, etcdctl stores only `a`, whereas distdb would store
/// both keys.
fn check_unambiguous(text: &str, parser: &TxnParser<'_>) -> Result<(), TxnDiagnostic> {
    let mut empty = lines(text).filter(|(_, line)| line.trim().is_empty()).map(|(start, _)| start);
    let (Some(0), Some(between), true) = (empty.next(), empty.next(), parser.is_plain()) else {
        return Ok(());
    };
    let TxnOpSeparators { line_ends, has_semicolon } = parser.separators();
    let what = "in etcdctl's syntax, the else branch begins here; to run all operations, remove \
        the empty first line; to run only those above, write 'else' here";
    // If the text begins with two empty lines, etcdctl would run none of its operations.
    let is_all_else = text[..between].trim().is_empty();
    if line_ends > usize::from(!is_all_else) || (is_all_else && !has_semicolon) {
        return Err(parser.words.diagnostic_at(between, what));
    }
    Ok(())
}

/// Returns the byte offset and the text of each line, without its line ending.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let start = next;
        let rest = text.get(next..).filter(|rest| !rest.is_empty())?;
        let (line, after) = rest.split_at(rest.find(LINE_ENDS).unwrap_or(rest.len()));
        next += line.len() + if after.starts_with("\r\n") { 2 } else { 1 };
        Some((start, line))
    })
}
