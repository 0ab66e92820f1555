//! `trace`: prints the recent events of nodes in causal order.

mod descriptions;
mod diagram;
pub(crate) mod event;

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;
use distdb_protocol::ops::admin::Recent;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Members;
use distdb_protocol::ops::trace;
use event::{NodeNames, TraceEvent};
use serde_json::Value;

use crate::connect::client::{self, sockets};
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::flags::GlobalFlags;
use crate::flags::arguments::duration;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

#[derive(Debug, ClapArgs)]
pub(crate) struct TraceArgs {
    /// Only events within this time
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) last: Duration,
    /// The maximum number of events; the newest are printed
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) limit: usize,
    /// Draw a column for each node, and an arrow for each message
    #[arg(long)]
    pub(crate) diagram: bool,
    /// Read these files, written by distdbd --trace or trace --output json, instead of querying
    /// nodes
    pub(crate) files: Vec<PathBuf>,
}

pub(crate) fn trace(
    globals: &GlobalFlags,
    trace: &TraceArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let (mut events, all_answered) = if trace.files.is_empty() {
        of_nodes(globals, trace, output)?
    } else {
        (of_files(&trace.files)?, true)
    };
    // Sort by Lamport clock, and ties by node name. The sort is stable, so the events of one node
    // keep their order.
    events.sort_by(|one, other| (one.lc, &one.node).cmp(&(other.lc, &other.node)));
    let mut names = NodeNames::of(&events);
    if trace.files.is_empty() && all_answered {
        let sockets = sockets::named_or_all(globals)?;
        let lists =
            client::call_each::<Members>(globals, &sockets, &Request::Members, globals.timeout);
        for list in lists.into_iter().flatten() {
            names.add(&list);
        }
    }
    if !output.is_verbose() {
        event::leave_out_routine(&mut events);
    }
    let is_plain = !output.is_verbose() && !output.is_json();
    if is_plain {
        events.retain(|event| descriptions::sentence(&event.name, &event.line).is_some());
    }
    if is_plain && !trace.diagram {
        event::sum_up_replication(&mut events);
    }
    let say = |event: &TraceEvent| match names.sentence(event).filter(|_| is_plain) {
        Some(sentence) => vec![sentence],
        None => vec![event.name.clone(), names.members(event)],
    };
    let shown = &events[events.len().saturating_sub(trace.limit)..];
    let text = if trace.diagram {
        TextOutput::Plain(diagram::draw(shown, &names, |event| say(event).join(" ")).join("\n"))
    } else {
        TextOutput::Cells(shown.iter().map(|event| cells(event, say(event))).collect())
    };
    output.answer(&CommandOutput::each(text, shown.iter().map(|event| &event.line).collect()))?;
    Ok(if all_answered { CliExitCode::DONE } else { CliExitCode::FOUND_SOMETHING })
}

fn cells(event: &TraceEvent, what: Vec<String>) -> Vec<Vec<u8>> {
    let when = [event.lc.to_string(), event.node.clone(), event.age()];
    when.into_iter().chain(what).map(String::into_bytes).collect()
}

/// Fetches the recent events of the nodes. Also returns whether all nodes have answered.
fn of_nodes(
    globals: &GlobalFlags,
    trace: &TraceArgs,
    output: &CliOutputStreams,
) -> Result<(Vec<TraceEvent>, bool), CliError> {
    let sockets = sockets::named_or_all(globals)?;
    let request = Request::Trace(Recent { last: Some(trace.last), limit: None });
    let answers = client::call_each::<trace::Trace>(globals, &sockets, &request, globals.timeout);
    let mut events = Vec::new();
    let mut failed = None;
    for (path, answer) in sockets.iter().zip(answers) {
        match answer {
            Ok(reply) => {
                let read = |line| TraceEvent::read(line, Some(reply.now_us));
                let parsed: Option<Vec<_>> = reply.events.into_iter().map(read).collect();
                events.extend(parsed.ok_or_else(unreadable)?);
            }
            Err(error) => {
                output.note(&format!("{}: {error}", path.display()));
                failed = Some(error);
            }
        }
    }
    match failed {
        Some(error) if events.is_empty() => Err(error),
        failed => Ok((events, failed.is_none())),
    }
}

fn unreadable() -> CliError {
    CliError::new(
        LocalErrorCode::Protocol,
        "the node sent an event that this distdbctl can't parse",
    )
}

/// Reads events from files that `distdbd --trace` or `distdbctl trace --output json` has written.
fn of_files(files: &[PathBuf]) -> Result<Vec<TraceEvent>, CliError> {
    let mut events = Vec::new();
    for file in files {
        let name = file.display();
        let wrong = |what| CliError::new(LocalErrorCode::Input, format!("{name}: {what}"));
        let text =
            File::open(file).and_then(|file| distdb_input::text::read_to_string(file, u64::MAX));
        let text = text.map_err(|error| wrong(error.to_string()))?;
        // Ignore an incomplete last line, which a killed process may have left.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        for (number, line) in whole.lines().enumerate().filter(|(_, line)| !line.trim().is_empty())
        {
            let event = serde_json::from_str::<Value>(line).ok();
            let event = event.and_then(|line| TraceEvent::read(line, None));
            events
                .push(event.ok_or_else(|| wrong(format!("line {} is not an event", number + 1)))?);
        }
    }
    Ok(events)
}
