//! `distdbctl`: the command line of distdb, a client of one node's control socket.
//!
//! Each module imports only from those below it:
//!
//! - [`cmd`] reads the command line, and has a file for each group of commands, with its flags.
//! - [`tools`] are the commands that test, measure and observe: `check`, `bench`, `trace`, `top`.
//! - [`process`] runs and supervises users' commands.
//! - [`term`] prints results, errors and the manual, and has the exit codes. It also adapts the
//!   client library to a command: flags choose the nodes, and Ctrl-C ends a wait.

mod cmd;
mod process;
mod term;
mod tools;

use std::process::ExitCode;

use crate::cmd::guess::Guesses;
use crate::cmd::{args, help};
use crate::process::{helper, signals};
use crate::term::interrupt;
use crate::term::output::Output;
use crate::term::problem::{Code, OwnCode};

fn main() -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    if let Some(exit) = helper::run(&words) {
        return exit.into();
    }
    signals::note_inherited();
    distdb_process::signals::exit_as_process_one();
    let mut args = match args::read_or_translate(&mut words) {
        Ok(args) => args,
        Err(_) if words.len() == 1 && !args::wants_json(&words) => {
            return help::overview().into();
        }
        Err(refusal) => return refusal.print(args::wants_json(&words)).into(),
    };
    if cmd::is_service(&args) {
        term::output::never_block();
    }
    let logins = args.globals.logins.clone();
    let mut output = Output::new(&args.globals);
    let guesses = Guesses::new(&args, &words, &output);
    guesses.warn_before(&output);
    args.doubts.iter().for_each(|doubt| output.note(&format!("warning: {doubt}")));
    let variables = std::mem::take(&mut args.variables);
    let outcome = cmd::run(args, &mut output).map_err(|problem| problem.naming(&variables));
    logins.give_up();
    let outcome = outcome.and_then(|exit| output.flush().map(|()| exit));
    if let Ok(exit) = outcome {
        guesses.warn_after(exit, &output);
        logins.give_up();
    }
    let exit = match outcome {
        Ok(exit) => exit,
        Err(problem) => {
            let exit = output.fail(&problem);
            if problem.code == Code::Own(OwnCode::Interrupted) {
                interrupt::die();
            }
            exit
        }
    };
    distdb_process::stderr::finish();
    signals::conclude(exit).into()
}
