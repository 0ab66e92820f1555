//! Parses the requests of a script, and formats their answers. Sessions use the client library's
//! implementation.

use std::collections::BTreeMap;

use common::step::{Answer, RequestId};
use distdb_protocol::client::session::Seen;
use distdb_protocol::ops::bytes;
use distdb_protocol::ops::reply::{Get, Reply, ReplyLine};
use distdb_protocol::ops::request::Call;
use serde_json::{Value as Json, json};

use super::Outcome;
use crate::describe;

/// Longer than any script: a request times out only if the script says so.
const TIMEOUT_MS: u64 = 600_000;

/// The fields that are numbers, if they look like one.
const NUMBERS: [&str; 5] = ["acks", "delta", "fence", "timeout_ms", "ttl_ms"];

#[derive(Debug, Default)]
pub(super) struct ScriptClients {
    connections: u64,
    open: BTreeMap<RequestId, OpenScriptRequest>,
    sessions: BTreeMap<String, Seen>,
}

#[derive(Debug)]
struct OpenScriptRequest {
    /// The request in the words of the script.
    label: String,
    session: Option<String>,
}

impl ScriptClients {
    /// Each request has a connection of its own, so none waits for another.
    pub(super) fn connect(&mut self) -> RequestId {
        self.connections += 1;
        RequestId { connection: self.connections, sequence: 1 }
    }

    /// Returns the node that a command asks, and the request for it.
    pub(super) fn ask(
        &mut self,
        command: &goldenscript::Command,
    ) -> Outcome<(String, RequestId, Call)> {
        let mut arguments = command.consume_args();
        let node = arguments.next_pos().ok_or("a request needs a node")?.to_owned();
        let session = arguments.take_key("session").map(str::to_owned);
        let width: usize = arguments.take_key("bytes").map_or(Ok(0), str::parse)?;
        let mut line = json!({"op": command.name, "timeout_ms": TIMEOUT_MS});
        if let Some(seq) = arguments.take_key("id") {
            line["request"] = json!({"client": "1".repeat(32), "seq": seq.parse::<u64>()?});
        }
        let mut label = command.name.clone();
        for name in positional(&command.name)? {
            let text = arguments.next_pos().ok_or(format!("{name} is missing"))?;
            let padding = if *name == "value" { width.saturating_sub(text.len()) } else { 0 };
            line[*name] = field(name, &format!("{text}{}", ".".repeat(padding)));
            label = format!("{label} {text}");
        }
        while let Some((name, text)) = arguments.next_key() {
            line[name] = field(name, text);
        }
        arguments.reject_next()?;
        let mut call =
            Call::parse(line.to_string().as_bytes()).map_err(|error| error.failure.message)?;
        if let Some(name) = &session {
            self.sessions.entry(name.clone()).or_default().tell(&mut call.request);
        }
        let id = self.connect();
        self.open.insert(id, OpenScriptRequest { label, session });
        Ok((node, id, call))
    }

    /// Returns the request and its answer in words, unless the script has not made the request.
    pub(super) fn on_answer(&mut self, id: RequestId, answer: Answer) -> Outcome<Option<String>> {
        let (Some(OpenScriptRequest { label, session }), Answer::Reply(header, outcome)) =
            (self.open.remove(&id), answer)
        else {
            return Ok(None);
        };
        let words = match &outcome {
            Ok(reply) => reply_in_words(reply),
            Err(failure) => {
                let applied =
                    failure.applied.map(|applied| format!(", applied: {applied:?}").to_lowercase());
                format!("{}{}", failure.code, applied.unwrap_or_default())
            }
        };
        if let Some(seen) = session.and_then(|name| self.sessions.get_mut(&name)) {
            let mut line = Vec::new();
            ReplyLine::new(None, header, outcome).append_to(&mut line);
            seen.merge(&Seen::of(&line)?);
        }
        Ok(Some(format!("{label}: {words}")))
    }
}

/// The fields of an operation that a script gives without their names.
fn positional(operation: &str) -> Outcome<&'static [&'static str]> {
    Ok(match operation {
        "get" | "delete" => &["key"],
        "put" | "add" | "remove" | "resolve" => &["key", "value"],
        "incr" => &["key", "delta"],
        "lease_grant" | "lease_keep_alive" => &["lease"],
        "lock" => &["name", "lease"],
        "member_remove" | "transfer_leader" => &["member"],
        _ => return Err(format!("unknown command {operation}").into()),
    })
}

fn field(name: &str, text: &str) -> Json {
    if name == "force" {
        return Json::from(text == "true");
    }
    let number = text.parse::<i64>().ok().filter(|_| NUMBERS.contains(&name));
    number.map_or_else(|| text.into(), Json::from)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others only say that it is done")]
fn reply_in_words(reply: &Reply) -> String {
    let mut words = match reply {
        Reply::Get(get) => values(get),
        Reply::Count(count) => count.value.to_string(),
        Reply::Delete(delete) => format!("{} deleted", delete.deleted),
        Reply::Claimed(claimed) => format!("granted, token {}", claimed.token),
        Reply::Transferred(transfer) => format!("{} leads", transfer.leader),
        _ => "ok".to_owned(),
    };
    if let Some(holders) = reply.written().and_then(|written| written.acks.as_ref()) {
        let mut holders: Vec<_> = holders.iter().map(ToString::to_string).collect();
        holders.sort();
        words = format!("{words}, stored on {}", holders.join(" "));
    }
    if reply.written().is_some_and(|written| written.duplicate) {
        words += ", executed before";
    }
    words
}

fn values(get: &Get) -> String {
    let Some(item) = &get.item else { return "not found".to_owned() };
    let text = |text, base64| {
        bytes::join(text, base64).ok().flatten().as_ref().map(describe::value).unwrap_or_default()
    };
    let siblings =
        get.siblings.iter().map(|sibling| text(sibling.value.clone(), sibling.value_b64.clone()));
    let siblings = siblings.collect::<Vec<_>>().join(" ");
    match (get.conflict, siblings.is_empty()) {
        (true, _) => format!("conflict of {siblings}"),
        (false, false) => format!("{{{siblings}}}"),
        (false, true) => text(item.value.clone(), item.value_b64.clone()),
    }
}
