//! `batch`: a command or a request a line, over one connection.

mod line;

use serde::de::IgnoredAny;

use crate::args::command::Batch;
use crate::args::{CommandReader, Globals};
use crate::cmd::pipeline::{self, Outcome};
use crate::decode;
use crate::exit::Exit;
use crate::output::Output;
use crate::problem::Problem;

pub(crate) fn batch(
    globals: &Globals,
    batch: &Batch,
    output: &mut Output,
) -> Result<Exit, Problem> {
    let (mut reader, mut first_failure, mut warning) = (CommandReader::new(), None, None);
    let parse = move |text: &[u8], number| line::parse(&mut reader, text, number);
    pipeline::run(globals, batch.file.as_deref(), parse, output, |outcome, output| {
        let exit = match outcome {
            Outcome::Answered(told, reply) => {
                let exit = line::Told::print(told, &reply, output)?;
                if exit == Exit::OUTCOME_UNKNOWN
                    && let Err(problem) = decode::result::<IgnoredAny>(&reply)
                {
                    warning = warning.or(problem.warning());
                }
                exit
            }
            Outcome::Refused { problem, is_json } => line::print_refusal(problem, is_json, output)?,
        };
        if exit != Exit::DONE {
            first_failure.get_or_insert(exit);
        }
        Ok(())
    })?;
    if let Some(warning) = warning {
        output.flush()?;
        output.note(&format!("at least one write was not confirmed; {warning}"));
    }
    Ok(first_failure.unwrap_or(Exit::DONE))
}
