//! `distdbctl`: the command line of distdb, a client of one node's control socket.
//!
//! A command is read by [`args`], finds its node by [`place`], waits for its [`arrival`], asks it by
//! [`client`] over a [`connection`], with another [`client::retry`] where that is safe, reads the
//! answer by [`decode`], notes what it has seen in a [`session`], and prints by [`output`]. What goes
//! wrong is a [`problem`], which has one [`exit`] code. There is a file for each group of
//! commands in [`cmd`], and a page for each command in the [`manual`]. A [`guess`] warns of an
//! argument that was probably meant as something else.
//!
//! Programs are started and guarded by a helper process, a [`stage`].

mod answer;
mod args;
mod arrival;
mod boottime;
mod client;
mod cmd;
mod connection;
mod decode;
mod escape;
mod exit;
mod guess;
mod kept;
mod manual;
mod output;
mod pages;
mod place;
mod problem;
mod quoting;
mod replacement;
mod session;
mod signals;
mod stage;
mod waiting;

use std::process::ExitCode;

use crate::guess::Guesses;
use crate::output::Output;
use crate::problem::{Code, OwnCode};

fn main() -> ExitCode {
    let mut words: Vec<_> = std::env::args_os().collect();
    if let Some(exit) = stage::run(&words) {
        return exit.into();
    }
    let mut args = match args::read_or_translate(&mut words) {
        Ok(args) => args,
        Err(_) if words.len() == 1 && !args::wants_json(&words) => {
            return output::overview().into();
        }
        Err(refusal) => return output::usage(&refusal, args::wants_json(&words)).into(),
    };
    connection::configure(&args.globals);
    let mut output = Output::new(&args.globals);
    let guesses = Guesses::new(&args, &words, &output);
    guesses.warn_before(&output);
    args.doubts.iter().for_each(|doubt| output.note(&format!("warning: {doubt}")));
    let variables = std::mem::take(&mut args.variables);
    let outcome = cmd::run(args, &mut output).map_err(|problem| problem.naming(&variables));
    connection::remote::give_up();
    let outcome = outcome.and_then(|exit| output.flush().map(|()| exit));
    if let Ok(exit) = outcome {
        guesses.warn_after(exit, &output);
        connection::remote::give_up();
    }
    match outcome {
        Ok(exit) => exit.into(),
        Err(problem) => {
            let exit = output.fail(&problem);
            if problem.code == Code::Own(OwnCode::Interrupted) {
                connection::die_of_interrupt();
            }
            exit.into()
        }
    }
}
