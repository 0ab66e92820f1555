//! The commands that need no daemon: `help`, the man pages and `version`.

pub(crate) mod pages;

use std::fs;
use std::path::Path;

use distdb_protocol::ops::PROTOCOL;
use serde::Serialize;

use crate::cli::command_table::HelpArgs;
use crate::error::exit::CliExitCode;
use crate::error::{CliError, LocalErrorCode};
use crate::output::answer::{CommandOutput, TextOutput};
use crate::output::manual::render;
use crate::output::{self, CliOutputStreams};

/// What `help changelog` prints. Upgrading begins with reading the changelog, so the program
/// carries a copy: `cargo install` and the container image install no changelog file.
const CHANGELOG: &str = include_str!("../../../distdbd/CHANGELOG.md");

pub(crate) fn help(
    help: &HelpArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let text = if help.is_short {
        output::terminal().blocks(&pages::short(&help.topic))
    } else if help.topic.first().is_some_and(|topic| topic == "changelog") {
        CHANGELOG.to_owned()
    } else if let Some(topic) = help.topic.first() {
        output::terminal().page(&pages::page(topic).ok_or_else(|| unknown_topic_error(topic))?)
    } else {
        output::terminal().page(&pages::index())
    };
    output.styled(&text).map(|()| CliExitCode::DONE)
}

fn unknown_topic_error(topic: &str) -> CliError {
    let hint = match pages::guide_to(topic) {
        Some(guide) => format!("distdbctl help {guide} mentions it"),
        None => "distdbctl help lists all commands and guides".to_owned(),
    };
    CliError::usage(format!("there is no help on {topic:?}")).with_hint(hint)
}

/// Prints the short help when `distdbctl` is run without arguments. The exit code is that of a
/// usage error, because in a script this is a mistake.
pub(crate) fn overview() -> CliExitCode {
    output::print_help_on_stderr(&pages::overview());
    CliExitCode::USAGE
}

/// Writes each page to `directory/manSECTION/NAME.SECTION`.
pub(crate) fn man(directory: &Path) -> Result<CliExitCode, CliError> {
    for page in pages::pages() {
        let section = directory.join(format!("man{}", page.section));
        let file = section.join(format!("{}.{}", page.name, page.section));
        let written =
            fs::create_dir_all(&section).and_then(|()| fs::write(&file, render::roff(&page)));
        let unwritable = |error| format!("can't write {}: {error}", file.display());
        written.map_err(|error| CliError::new(LocalErrorCode::Output, unwritable(error)))?;
    }
    Ok(CliExitCode::DONE)
}

/// What `version` prints as JSON.
#[derive(Serialize)]
struct VersionOutput {
    version: &'static str,
    protocol: u32,
}

pub(crate) fn version(output: &mut CliOutputStreams) -> Result<CliExitCode, CliError> {
    let version = VersionOutput { version: env!("CARGO_PKG_VERSION"), protocol: PROTOCOL };
    let text = format!("distdbctl {} (protocol {PROTOCOL})", version.version);
    output.answer(&CommandOutput::new(TextOutput::Plain(text), version))
}
