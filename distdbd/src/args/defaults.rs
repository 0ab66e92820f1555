//! With `--secret-file`, `--node` and `--listen` are optional.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Command;
use common::node::files::{RECORD, name_in_record};

use crate::args::address;

/// Gives both flags their defaults, if the settings name a secret. That of `--listen` is empty:
/// it depends on the seeds.
pub(super) fn apply(command: Command, words: &[OsString]) -> Command {
    let given = command.clone().ignore_errors(true).try_get_matches_from(words);
    let Some(given) = given.ok().filter(|it| it.contains_id("secret_file")) else { return command };
    let name = default_name(given.get_one("data_dir"));
    command.mut_args(|arg| match arg.get_id().as_str() {
        id if given.contains_id(id) => arg,
        // clap keeps only static texts.
        "node" => arg.required(false).default_value(&*name.clone().leak()),
        "listen" => arg.required(false).default_value("").value_parser(|text: &str| match text {
            "" => Ok(String::new()),
            text => address::listen(text),
        }),
        _ => arg,
    })
}

/// A node keeps its name if the host gets another, as a container does when it is created again.
fn default_name(data_dir: Option<&PathBuf>) -> String {
    let record = data_dir.and_then(|path| std::fs::read(path.join(RECORD)).ok());
    record.and_then(|bytes| name_in_record(&bytes)).map_or_else(host_name, |name| name.to_string())
}

pub(crate) fn host_name() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}
