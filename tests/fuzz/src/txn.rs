//! Fuzzes the transaction grammar of `distdbctl`.

#[path = "../../../distdbctl/src/cmd/data/txn/dialect.rs"]
mod dialect;
#[path = "../../../distdbctl/src/formats/dollar_quote.rs"]
mod dollar_quote;
#[path = "../../../distdbctl/src/cmd/data/txn/escapes.rs"]
mod escapes;
#[path = "../../../distdbctl/src/formats/excerpt.rs"]
#[expect(dead_code, reason = "the grammar uses only a part of it")]
mod excerpt;
#[path = "../../../distdbctl/src/cmd/data/txn/grammar.rs"]
mod grammar;
#[path = "../../../distdbctl/src/cmd/data/txn/lexer.rs"]
mod lexer;

use distdb_protocol::ops::compare::{Compare, Relation, Target};
use distdb_protocol::ops::keys::{Delete, Get, Incr, Put, Range, Selection};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::txn::Txn;

/// Reads `bytes`, and says what was read again, as text and as a line.
pub fn run(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match dialect::parse(text) {
        Ok((request, _)) => {
            if let Request::Txn(txn) = &request {
                let said = said(txn);
                let again = dialect::parse(&said).map(|(request, _)| request);
                assert_eq!(again.as_ref().map_err(ToString::to_string), Ok(&request), "{said}");
            }
            let call = Call::new(request);
            let line = call.to_line();
            assert_eq!(Call::parse(line.strip_suffix(b"\n").expect("it ends")), Ok(call));
        }
        Err(mistake) => {
            let last = text.chars().count() + 1;
            assert!((1..=last).contains(&(mistake.line + mistake.column - 1)), "{mistake}");
        }
    }
}

/// The text of a transaction that was read from one.
fn said(txn: &Txn) -> String {
    let conditions: Vec<String> = txn.compares.iter().map(condition).collect();
    let condition = if conditions.is_empty() {
        String::new()
    } else {
        format!("if {} then ", conditions.join(" && "))
    };
    let ops = |ops: &[Request]| ops.iter().map(op).collect::<Vec<_>>().join("; ");
    format!("{condition}{} else {} end", ops(&txn.then), ops(&txn.otherwise))
}

fn condition(Compare { key, relation, target }: &Compare) -> String {
    let sign = match relation {
        Relation::Equal => "=",
        Relation::NotEqual => "!=",
        Relation::Less => "<",
        Relation::Greater => ">",
        Relation::AtMost => "<=",
        Relation::AtLeast => ">=",
    };
    let key = quoted(key.as_str());
    match target {
        Target::Value(value) => format!("bytes({key}) {sign} {}", escaped(value.as_bytes())),
        Target::Number(number) => format!("number({key}) {sign} '{number}'"),
        Target::Mod(revision) => format!("rev({key}) {sign} {revision}"),
        Target::Version(number) => format!("version({key}) {sign} {number}"),
        Target::Create(revision) => format!("create({key}) {sign} {revision}"),
        Target::Lease(None) => format!("lease({key}) {sign} ''"),
        Target::Lease(Some(lease)) => format!("lease({key}) {sign} {lease}"),
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the grammar has no others")]
fn op(op: &Request) -> String {
    match op {
        Request::Put(Put { key, value, lease, previous, .. }) => {
            let lease = lease.map(|lease| format!(" --lease {lease}")).unwrap_or_default();
            let previous = if *previous { " --previous" } else { "" };
            format!("put {} {}{lease}{previous}", quoted(key.as_str()), escaped(value.as_bytes()))
        }
        Request::Delete(Delete { selection: Selection::Prefix(prefix), .. }) => {
            format!("delete --prefix {}", quoted(prefix))
        }
        Request::Delete(Delete { selection: Selection::Key(key), previous, .. }) => {
            let previous = if *previous { " --previous" } else { "" };
            format!("delete {}{previous}", quoted(key.as_str()))
        }
        Request::Get(Get { key, .. }) => format!("get {}", quoted(key.as_str())),
        Request::List(Range { prefix, .. }) => format!("list {}", quoted(prefix)),
        Request::Incr(Incr { key, delta, .. }) => {
            format!("incr {} {delta}", quoted(key.as_str()))
        }
        other => panic!("the grammar has no {}", other.name()),
    }
}

fn quoted(word: &str) -> String {
    format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\""))
}

fn escaped(bytes: &[u8]) -> String {
    format!("$'{}'", bytes.escape_ascii())
}
