//! `check`: puts a live cluster under load, and verifies that what its clients observed meets the
//! guarantees of the keys' mode.
//!
//! In a [`run`], clients record their requests and answers while [`faults`] are injected. After the
//! cluster has recovered, the history is checked, and a [`report`] is printed. The checkers for
//! [`linearizable`] histories come from `distdb_store`, and do not depend on where a history was
//! recorded.
//!
//! # Not done
//!
//! - Operations on several keys (lists, prefix deletes, transactions), leases and locks are not
//!   checked.
//! - A compare-and-swap whose condition was false counts as having no effect. The check does not
//!   verify that the key really had another value.

mod causal;
mod converge;
mod diagram;
mod faults;
pub(crate) mod flags;
mod linearizable;
mod nodes;
mod report;
mod run;
mod watch;
mod writer;

use crate::cmd::check::flags::CheckCommand;
use crate::cmd::check::report::CheckReport;
use crate::cmd::check::run::CheckRun;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;
use crate::process::signals;

pub(crate) fn check(
    globals: &GlobalFlags,
    check: &CheckCommand,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let run = CheckRun::new(globals, check.load(), nodes::find(globals, output)?)?;
    let (name, findings) = match check {
        CheckCommand::Linearizable { freshness, .. } => {
            ("linearizable", linearizable::check(&run, freshness.read())?)
        }
        CheckCommand::Causal { .. } => ("causal", causal::check(&run)?),
        CheckCommand::Converge { .. } => ("converge", converge::check(&run)),
        CheckCommand::Watch { .. } => ("watch", watch::check(&run)?),
    };
    if !run.clean_up() {
        output.note(&format!(
            "test keys were left behind; run distdbctl delete --prefix {}",
            run.prefix
        ));
    }
    if let Some(signal) = run.stop.signal() {
        output.note("interrupted; injected faults were healed, and there is no verdict");
        return Ok(signals::die_of(signal));
    }
    output.answer(&CheckReport::new(name, &run, &findings))
}
