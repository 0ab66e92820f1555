//! `txn`: executes several operations atomically.

mod dialect;
mod escapes;
mod grammar;
mod lexer;
mod results;
#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use distdb_input::text;
use distdb_protocol::client;
use distdb_protocol::client::prefix::{is_accidental, lacks_separator};
use distdb_protocol::ops::compare::Target;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::transaction::{Step, Transaction};

use crate::cmd::prefix_checks;
use crate::cmd::prepared_request::PreparedRequest;
use crate::error::{CliError, LocalErrorCode};
use crate::formats::{dollar_quote, excerpt};
use crate::operands::flags::IdempotencyFlag;

#[derive(Debug, ClapArgs)]
pub(crate) struct TxnArgs {
    /// The transaction, as text or JSON; default, or '-': stdin
    pub(crate) text: Option<OsString>,
    /// Read it from this file
    #[arg(short, long, conflicts_with = "text")]
    pub(crate) file: Option<PathBuf>,
    /// Only if this fencing token is that of the lock's latest holder; else run neither branch, and
    /// exit 6
    #[arg(long, value_name = "TOKEN")]
    pub(crate) fence: Option<u64>,
    #[command(flatten)]
    pub(crate) once: IdempotencyFlag,
}

impl TxnArgs {
    /// Whether the transaction is read from stdin, because no argument or file supplies it.
    pub(crate) fn is_from_stdin(&self) -> bool {
        let is_stdin = |text: &OsStr| text == "-";
        self.text.as_deref().is_none_or(is_stdin)
            && self.file.as_deref().map(Path::as_os_str).is_none_or(is_stdin)
    }
}

/// The longest text of a transaction. The request must fit one protocol line, but escapes can make
/// its text longer.
const TEXT_BYTES_MAX: u64 = 4 * distdb_protocol::sizes::LINE_BYTES_MAX as u64;

pub(crate) fn txn(txn: TxnArgs) -> Result<PreparedRequest, CliError> {
    let text = read(&txn)?;
    let (Call { request, once, fences, .. }, mut prefixes) = parse(&text)?;
    if !fences.is_empty() {
        let failure = Failure::bad_request("txn does not accept the field `fences`");
        return Err(failure.with_hint("give --fence TOKEN, or use distdbctl call").into());
    }
    let is_etcdctl_syntax = !is_json(&text) && dialect::is_etcdctl_syntax(&text);
    let once = match (txn.once.once, once) {
        (Some(flag), Some(field)) if flag != field => {
            return Err(CliError::usage("--once differs from the transaction's field `once`"));
        }
        (flag, field) => flag.or(field),
    };
    let request = match txn.fence {
        Some(token) => fenced(&request, token)?,
        None => request,
    };
    let ranges = client::txn::deleted_ranges(&request);
    let sent = request.clone();
    let view = move |line: &[u8]| results::answer(&sent, line, is_etcdctl_syntax);
    let prepared = PreparedRequest::viewing(request, Box::new(view));
    let prepared = PreparedRequest { once, ..prepared };
    prefixes.retain(|prefix| lacks_separator(prefix));
    if prefixes.is_empty() && ranges.is_empty() {
        return Ok(prepared);
    }
    Ok(prepared.checking(move |client| {
        for prefix in &prefixes {
            prefix_checks::refuse_ambiguous(client, prefix.as_bytes(), None)?;
        }
        prefix_checks::refuse_other_modes(client, &ranges)
    }))
}

fn fenced(request: &Request, token: u64) -> Result<Request, CliError> {
    if matches!(request, Request::TransactFenced(_)) {
        return Err(CliError::usage("--fence doesn't work with the operation transact_fenced")
            .with_hint("put the token in its field `fence`"));
    }
    if let Request::Txn(txn) = request {
        txn.check()?;
    }
    let transaction = client::txn::general(request).expect("it is a valid transaction");
    Ok(client::txn::request(&transaction, false, Some(token))?)
}

/// Parses a transaction, given as text or as the protocol's JSON object. Also returns the
/// prefixes that it deletes.
fn parse(text: &str) -> Result<(Call, Vec<String>), CliError> {
    if text.trim().is_empty() {
        let failure = Failure::bad_request("the transaction is empty");
        return Err(failure.with_hint("check the command that should give its text").into());
    }
    if !is_json(text) {
        let parsed = dialect::parse(text).map_err(|error| Failure::bad_request(error.to_string()));
        let (request, deleted_prefixes) = parsed?;
        return Ok((Call::new(request), deleted_prefixes));
    }
    let mut members: serde_json::Map<String, serde_json::Value> = serde_json::from_str(text)
        .map_err(|error| Failure::bad_request(format!("the txn is not a JSON object: {error}")))?;
    if members.get("op").is_none_or(|op| op != "transact" && op != "transact_fenced") {
        members.insert("op".to_owned(), "txn".into());
    }
    let members = serde_json::Value::Object(members);
    let line = serde_json::to_vec(&members).expect("it was just parsed");
    let call = Call::parse(&line).map_err(|error| error.failure)?;
    if client::txn::general(&call.request).as_ref().is_some_and(orders_number_as_bytes) {
        let failure = Failure::bad_request("a condition compares bytes, so 10 is less than 9");
        let hint = r#"for numbers, write "target":"number"; for bytes, use bytes(KEY) in a text"#;
        return Err(failure.with_hint(hint).into());
    }
    Ok((call, deleted_prefixes(&members)?))
}

/// Returns the prefixes that a transaction or step in JSON deletes, at any level. The
/// parsed request can't tell, because it holds a prefix in the same way as a range. Fails if an
/// empty variable has probably made a deletion too wide.
fn deleted_prefixes(step: &serde_json::Value) -> Result<Vec<String>, Failure> {
    if step["op"] != "delete" && step["op"] != "delete_range" {
        let branches = ["then", "else"].into_iter().filter_map(|name| step[name].as_array());
        let found: Result<Vec<_>, _> = branches.flatten().map(deleted_prefixes).collect();
        return Ok(found?.concat());
    }
    let bounds = [&step["start"], &step["end"]];
    if bounds.iter().any(|bound| **bound == "") {
        return Err(Failure::bad_request("the start or the end of a range to delete is empty")
            .with_hint("omit the field for a range that is open at that end"));
    }
    let prefix = step["prefix"].as_str();
    if prefix.is_some_and(is_accidental) && bounds.iter().all(|bound| bound.is_null()) {
        let hint = "for those keys, write delete --all or delete --start / --end 0 in a text";
        return Err(Failure::bad_request("a prefix is empty, or only a slash").with_hint(hint));
    }
    Ok(Vec::from_iter(prefix.map(str::to_owned)))
}

fn is_json(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

/// Whether a condition at any level of `transaction` orders a value and a number by their bytes.
fn orders_number_as_bytes(transaction: &Transaction) -> bool {
    let Transaction { compares, then, otherwise, .. } = transaction;
    let is_nested =
        |step: &Step| matches!(step, Step::Transact(inner) if orders_number_as_bytes(inner));
    then.iter().chain(otherwise).any(is_nested)
        || compares.iter().any(|compare| {
            matches!(&compare.target, Target::Value(value)
                if client::txn::orders_number_as_bytes(compare.relation, value))
        })
}

fn read(txn: &TxnArgs) -> Result<String, CliError> {
    let (name, read) = match (&txn.text, &txn.file) {
        (None, None) if stdin().is_terminal() => {
            return Err(CliError::usage("the transaction is missing, and stdin is a terminal")
                .with_hint("pass it as an argument, or with --file FILE"));
        }
        // An argument such as "$(cat FILE)" may begin with the file's byte order mark.
        (Some(typed), _) if !txn.is_from_stdin() => {
            let typed = typed.to_str().ok_or_else(|| {
                Failure::bad_request("the transaction is not UTF-8")
                    .with_hint(r"write other bytes as in $'\xff'")
            })?;
            return Ok(typed.trim_start_matches(text::MARK).to_owned());
        }
        (_, Some(path)) if !txn.is_from_stdin() => {
            let read = File::open(path).and_then(|file| text::read_to_string(file, TEXT_BYTES_MAX));
            (path.display().to_string(), read)
        }
        (_, _) => ("stdin".to_owned(), text::read_to_string(stdin().lock(), TEXT_BYTES_MAX)),
    };
    read.map_err(|error| {
        CliError::new(LocalErrorCode::Input, format!("can't read {name}: {error}"))
    })
}
