//! `batch`: runs one command or request per line, over one connection.

mod line;
mod script;
mod words;

use distdb_protocol::ops::failure::Applied;
use serde::de::IgnoredAny;

use crate::cli::batch::script::BatchScript;
use crate::cli::command_table::BatchArgs;
use crate::cmd::undo_warning::{self, BulkDeletion};
use crate::connect::client::{CliNodeClient, decode};
use crate::connect::pipeline::{self, InvalidInputLine, PipelineLineOutcome};
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

pub(crate) fn batch(
    globals: &GlobalFlags,
    batch: &BatchArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut first_failure = None;
    let mut warning = None;
    let mut has_unknown_outcome = false;
    let mut largest_deletion = None;
    let input = pipeline::open(batch.file.as_deref())?;
    let mut client = CliNodeClient::new(globals)?;
    let script = BatchScript::new(input, client.another());
    let ended = pipeline::run(globals, script, output, |outcome, output| {
        let exit = match outcome {
            PipelineLineOutcome::Answered(format, reply) => {
                largest_deletion = largest_deletion.max(BulkDeletion::of(&reply));
                let exit = line::BatchReplyFormat::print(format, &reply, output)?;
                if exit == CliExitCode::OUTCOME_UNKNOWN
                    && let Err(error) = decode::result::<IgnoredAny>(&reply)
                {
                    warning = warning.or(error.warning());
                }
                exit
            }
            PipelineLineOutcome::Refused(InvalidInputLine { error, is_json, is_last }) => {
                let note = is_last.then(|| format!("{error}; no later line was run"));
                let exit = line::print_refusal(error, is_json, output)?;
                if let Some(note) = note {
                    output.flush()?;
                    output.note(&note);
                }
                exit
            }
        };
        has_unknown_outcome |= exit == CliExitCode::OUTCOME_UNKNOWN;
        if exit != CliExitCode::DONE {
            first_failure.get_or_insert(exit);
        }
        Ok(())
    });
    // If the batch was aborted, its error tells the user whether writes may have been applied. So
    // far it considers only the unanswered requests. But an earlier reply may also have left a
    // write's outcome unknown, so include that.
    ended.map_err(
        |error| if has_unknown_outcome { error.applied(Applied::Unknown) } else { error },
    )?;
    undo_warning::if_beyond_history(&mut client, largest_deletion, output);
    if let Some(warning) = warning {
        output.flush()?;
        output.note(&format!("at least one write was not confirmed; {warning}"));
    }
    Ok(first_failure.unwrap_or(CliExitCode::DONE))
}
