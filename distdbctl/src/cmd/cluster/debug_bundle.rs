//! `debug bundle`: the reports of all members, as one JSON file.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Subcommand;
use distdb_protocol::ops::admin::Inspect;
use distdb_protocol::ops::cluster::Report;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Members;
use serde_json::{Map, json};

use crate::connect::client::{CliNodeClient, call_each, sockets};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::files::atomic_file::{AtomicFile, unwritable};
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// The subcommands of `debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Write the diagnostics of all reachable nodes to a file
    Bundle {
        /// The file, which must not exist; '-' for stdout
        file: PathBuf,
        /// Include keys and prefixes
        #[arg(long)]
        keys: bool,
    },
}

/// The timeout for each of the two steps of `debug bundle`: listing the members, and fetching all
/// their reports in parallel.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) fn bundle(
    globals: &GlobalFlags,
    path: &Path,
    keys: bool,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    if path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0) {
        return Err(unwritable(path, &"it already exists"));
    }
    let file = (path != Path::new("-")).then(|| AtomicFile::begin(path)).transpose()?;
    let (socket, members) = first_answer(globals)?;
    let call = |member| {
        let inspect = Request::Inspect(Inspect { member: Some(member), keys, activity: false });
        CliNodeClient::at(globals, &socket, STEP_TIME_MAX).call::<Report>(&inspect)
    };
    let names = members.members.iter().map(|member| member.name.to_string());
    let reports: Vec<_> = std::thread::scope(|scope| {
        let requests: Vec<_> = names.clone().map(|name| scope.spawn(|| call(name))).collect();
        requests.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
    });
    if reports.iter().all(Result::is_err) {
        reports.first().cloned().transpose()?;
    }
    let mut nodes = Map::new();
    for (name, report) in names.zip(reports) {
        let failed = |error: CliError| {
            output.note(&error.message);
            json!({ "error": error })
        };
        nodes.insert(name, report.map_or_else(failed, |reply| reply.report));
    }
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let bundle = json!({ "time": time, "distdbctl": env!("CARGO_PKG_VERSION"), "nodes": nodes });
    let text = format!("{bundle:#}\n");
    match file {
        Some(mut file) => file.write(text.as_bytes()).and_then(|()| file.finish())?,
        None => output.bytes(text.as_bytes())?,
    }
    Ok(CliExitCode::DONE)
}

/// Requests the list of members from each socket that the flags select, or else from all local
/// sockets. Returns the first socket whose node answers, together with its answer.
fn first_answer(globals: &GlobalFlags) -> Result<(PathBuf, Members), CliError> {
    let sockets = sockets::named_or_all(globals)?;
    let answers =
        call_each(globals, &sockets, &Request::Members, globals.timeout.min(STEP_TIME_MAX));
    let answers = sockets
        .into_iter()
        .zip(answers)
        .map(|(socket, answer)| answer.map(|members| (socket, members)));
    answers.reduce(Result::or).expect("there is a socket")
}
