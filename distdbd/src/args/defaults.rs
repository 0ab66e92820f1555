//! The defaults of `--node` and `--listen`, which are optional with `--secret-file` or `--agent`.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use clap::{ArgMatches, Command};
use common::node::files::{RECORD, name_in_record};

use crate::args::address;

/// The file in which an agent stores its enrolment, which includes its name.
pub(crate) const AGENT_ENROLMENT: &str = "agent.json";

/// Makes `--node` and `--listen` optional if `--secret-file` or `--agent` is set. `--listen` then
/// defaults to an empty string. The real address is chosen later, because it depends on `--join`.
pub(super) fn apply(command: Command, words: &[OsString]) -> Command {
    let given = command.clone().ignore_errors(true).try_get_matches_from(words);
    let is_agent =
        |matches: &ArgMatches| matches!(matches.try_get_one::<bool>("agent"), Ok(Some(true)));
    let given =
        given.ok().filter(|matches| matches.contains_id("secret_file") || is_agent(matches));
    let Some(given) = given else { return command };
    let name = default_name(given.get_one("data_dir"));
    command.mut_args(|arg| match arg.get_id().as_str() {
        id if given.contains_id(id) => arg,
        // Leak the name, because clap takes only `&'static str` as a default.
        "node" => arg.required(false).default_value(&*name.clone().leak()),
        "listen" => arg.required(false).default_value("").value_parser(|text: &str| match text {
            "" => Ok(String::new()),
            text => address::listen(text),
        }),
        _ => arg,
    })
}

/// Returns the node name that is stored in `data_dir`, or else the host name. So a node keeps its
/// name when the host name changes, as it does when a container is recreated.
fn default_name(data_dir: Option<&PathBuf>) -> String {
    let read = |file: &str| fs::read(data_dir?.join(file)).ok();
    let of_agent = || {
        let enrolment: serde_json::Value = serde_json::from_slice(&read(AGENT_ENROLMENT)?).ok()?;
        enrolment["name"].as_str().map(str::to_owned)
    };
    let of_member = read(RECORD).and_then(|bytes| name_in_record(&bytes));
    of_member.map(|name| name.to_string()).or_else(of_agent).unwrap_or_else(host_name)
}

pub(crate) fn host_name() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}
