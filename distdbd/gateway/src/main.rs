//! `distdb-etcd`: reads the command line, and runs the gateway in one thread.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use distdb_etcd::args::{self, Args, ParsedGatewayArgs};
use distdb_etcd::migrate::MigrateArgs;
use distdb_etcd::passwd::PasswdArgs;
use distdb_etcd::{GatewayRunError, logging};
use distdb_service::{huge_pages, server, signals};

/// mimalloc is used because it returns memory to the system after clients have disconnected.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if huge_pages::are_oversized() {
        huge_pages::turn_off();
    }
    let words: Vec<_> = std::env::args_os().collect();
    if words.get(1).is_some_and(|word| word == "migrate") {
        return run_command(MigrateArgs::parse_from(&words[1..]).run());
    }
    if words.get(1).is_some_and(|word| word == "passwd") {
        return run_command(PasswdArgs::read(&words[1..]).run());
    }
    server::run(|| serve(&words))
}

fn serve(words: &[OsString]) -> ExitCode {
    let ParsedGatewayArgs { args, warnings, variables, is_unresolved, .. } = args::read(words);
    for warning in &warnings {
        logging::last_words(&format!("warning: {warning}\n"));
    }
    let args = match args {
        Ok(args) => args,
        Err(error) if error.use_stderr() => {
            logging::last_words(&error.to_string());
            return ExitCode::from(if is_unresolved { 71 } else { 78 });
        }
        Err(error) => {
            // Ignore a write error: it means that nobody is reading the output of --help.
            let _ = error.print();
            return ExitCode::SUCCESS;
        }
    };
    logging::start(args.log, args.log_level);
    let Err(failure) = run(&args) else { return ExitCode::SUCCESS };
    let (code, error) = failure.into_parts();
    let message = format!("{error:#}");
    let sources =
        variables.sources(&message).map(|names| format!(" ({names})")).unwrap_or_default();
    logging::last_words(&format!("distdb-etcd: {message}{sources}\n"));
    code
}

fn run(args: &Args) -> Result<(), GatewayRunError> {
    runtime().map_err(GatewayRunError::Unready)?.block_on(distdb_etcd::serve(args))
}

fn run_command(command: impl Future<Output = ExitCode>) -> ExitCode {
    signals::exit_as_process_one();
    runtime().map(|runtime| runtime.block_on(command)).unwrap_or_else(|error| {
        logging::last_words(&format!("distdb-etcd: {error:#}\n"));
        ExitCode::from(71)
    })
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("can't start the runtime")
}
