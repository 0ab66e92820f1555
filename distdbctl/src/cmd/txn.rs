//! `txn`: several things at once, or not at all.

mod grammar;
mod words;

use std::io::{IsTerminal, Read, stdin};
use std::path::Path;

use common::ops::failure::Failure;
use common::ops::reply::{OpDone, TxnDone};
use common::ops::request::{Call, Request};

use crate::answer::{self, Said, Text};
use crate::args::command::data::Txn;
use crate::cmd::ask::Ask;
use crate::cmd::{self, kv};
use crate::exit::Exit;
use crate::problem::{OwnCode, Problem};

/// A transaction has no more bytes than a line of the protocol.
const TEXT_BYTES_MAX: u64 = 4 * 1024 * 1024;

pub(super) fn txn(txn: Txn) -> Result<Ask, Problem> {
    let request = parse(&read(&txn)?)?;
    let ask = Ask::trying(request, |done: TxnDone| {
        let (lines, succeeded) = (done.results.iter().map(cells), done.succeeded);
        let text = Text::Cells(lines.collect::<Result<_, _>>()?);
        // C2: what was done else was done because the condition was false.
        Ok(Said::new(text, done).or(succeeded, Exit::CONDITION_FAILED))
    });
    Ok(ask.once(txn.once))
}

/// The text form, or the JSON object of the protocol.
fn parse(text: &str) -> Result<Request, Problem> {
    if !text.trim_start().starts_with('{') {
        let txn = grammar::parse(text).map(Request::Txn);
        return txn.map_err(|error| Failure::bad_request(error.to_string()).into());
    }
    let mut members: serde_json::Map<String, serde_json::Value> = serde_json::from_str(text)
        .map_err(|error| Failure::bad_request(format!("the txn is not a JSON object: {error}")))?;
    members.insert("op".to_owned(), "txn".into());
    let line = serde_json::to_vec(&members).expect("it was just parsed");
    Call::parse(&line).map(|call| call.request).map_err(|error| error.failure.into())
}

fn read(txn: &Txn) -> Result<String, Problem> {
    let mut text = String::new();
    match (&txn.text, &txn.file) {
        _ if txn.is_from_stdin() => {
            if txn.text.is_none() && txn.file.is_none() && stdin().is_terminal() {
                return Err(Problem::usage("the transaction is missing, and stdin is a terminal")
                    .with_hint("pass it as an argument, or with --file FILE"));
            }
            let read = stdin().lock().take(TEXT_BYTES_MAX).read_to_string(&mut text);
            read.map_err(|error| {
                Problem::new(OwnCode::Input, format!("can't read stdin: {error}"))
            })?;
            Ok(text)
        }
        (Some(text), _) => Ok(cmd::utf8(text)?.to_owned()),
        (None, path) => {
            let path = path.as_deref().unwrap_or(Path::new("-"));
            std::fs::read_to_string(path).map_err(|error| {
                let message = format!("can't read {}: {error}", path.display());
                Problem::new(OwnCode::Input, message)
            })
        }
    }
}

/// An operation's name, and what the command of that name would print.
fn cells(result: &OpDone) -> Result<Vec<Vec<u8>>, Problem> {
    let number = |number: String| vec![number.into_bytes()];
    let (name, mut cells, value) = match result {
        OpDone::Put(put) => ("put", vec![], answer::value(&put.previous, &put.previous_b64)?),
        OpDone::Delete(delete) => {
            let previous = answer::value(&delete.written.previous, &delete.written.previous_b64)?;
            ("delete", number(delete.deleted.to_string()), previous)
        }
        OpDone::Get(get) => {
            let item = get.item.as_ref();
            let value = item.map(|item| answer::value(&item.value, &item.value_b64));
            ("get", vec![], value.transpose()?.flatten())
        }
        OpDone::List(list) => {
            let items = list.items.iter().map(kv::cells).collect::<Result<Vec<_>, _>>()?;
            ("list", items.concat(), None)
        }
        OpDone::Incr(count) => ("incr", number(count.value.to_string()), None),
    };
    cells.insert(0, name.into());
    cells.extend(value);
    Ok(cells)
}
