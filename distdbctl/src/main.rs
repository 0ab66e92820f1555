//! `distdbctl`: the command line of distdb, a client of one node's control socket.
//!
//! # The modules, from the top down
//!
//! Each module imports only from the modules below it; a test compares this table with the code.
//!
//! ```text
//! cli: the table of commands, the parser and the dispatch; help, completion and batches
//! cmd: the commands, each with its flags
//! template: the engine of `render --jinja`, and the only user of MiniJinja's `machinery`
//! rollout: the keys of a rollout, and its progress
//! connect: the client that the flags configure: sockets, ssh, sessions, pipelines and watches
//! operands: values and prefixes on a command line, and the flags of the commands for keys
//! formats: .env, JSON, TOML, YAML, exports and shell quoting
//! process: runs and supervises users' commands
//! files: atomic writes, state files and inherited descriptors
//! output: stdout and stderr, tables and the manual
//! flags: the global flags, and the parsers of arguments
//! error, helper_processes: failures and exit codes; the children that are not the user's
//! ```
//!
//! A new command gets a file in one of the four groups of [`cmd`], and a variant in
//! `cli/command_table.rs`. A command that sends a single request builds that request in
//! `Command::into_request`, and then also works in a batch. All other commands are called from
//! `cli/dispatch.rs`.

mod cli;
mod cmd;
mod connect;
mod error;
mod files;
mod flags;
mod formats;
mod helper_processes;
mod operands;
mod output;
mod process;
mod rollout;
mod template;

use std::io::{IsTerminal, stderr, stdout};
use std::process::ExitCode;

use crate::cli::args::redaction;
use crate::cli::usage_warnings::UsageWarnings;
use crate::cli::{args, dispatch, help};
use crate::connect::interrupt;
use crate::error::{CliErrorCode, LocalErrorCode};
use crate::formats::excerpt;
use crate::output::CliOutputStreams;
use crate::process::{helper, signals};

fn main() -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    if let Some(exit) = helper::run(&words) {
        return exit.into();
    }
    signals::note_inherited();
    distdb_service::signals::exit_as_process_one();
    // Stdout counts too, because `batch` prints its errors there.
    if !(stderr().is_terminal() && stdout().is_terminal()) {
        excerpt::hide_values();
    }
    let mut args = match args::read_or_translate(&mut words) {
        Ok(args) => args,
        Err(_) if words.len() == 1 && !args::wants_json(&words) => {
            return help::overview().into();
        }
        Err(refusal) => return refusal.print(&words).into(),
    };
    if dispatch::is_service(&args) {
        output::never_block();
    }
    let logins = args.globals.logins.clone();
    let mut output = CliOutputStreams::new(&args.globals);
    let usage_warnings = UsageWarnings::new(&args, &words, &output);
    for warning in &args.warnings {
        output.note(&format!("warning: {warning}"));
    }
    let variables = std::mem::take(&mut args.variables);
    let outcome =
        usage_warnings.check_before(&output).and_then(|()| dispatch::run(args, &mut output));
    let outcome = outcome.map_err(|error| redaction::in_error(error.naming(&variables), &words));
    logins.give_up();
    let outcome = outcome.and_then(|exit| output.flush().map(|()| exit));
    if let Ok(exit) = outcome {
        usage_warnings.warn_after(exit, &output);
        logins.give_up();
    }
    let exit = match outcome {
        Ok(exit) => exit,
        Err(error) => {
            let exit = output.fail(&error);
            if error.code == CliErrorCode::Own(LocalErrorCode::Interrupted) {
                interrupt::die();
            }
            exit
        }
    };
    distdb_service::stderr::finish();
    signals::conclude(exit).into()
}
