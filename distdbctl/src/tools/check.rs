//! `check`: a live cluster under load, and whether what its clients saw is what its modes promise.
//!
//! A [`run`] has clients that write down what they ask and are answered, while [`faults`] happen;
//! then the cluster is left to settle, all is judged, and a [`report`] is printed. The judges of
//! [`linearizable`] histories are those of `common`, which know nothing of where a history is from.
//!
//! # Not done
//!
//! - Operations on several keys: lists, prefix deletes, transactions. Leases and locks.
//! - A swap whose condition was false counts as no effect; that it saw another value is not judged.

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

use crate::process::signals;
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::Problem;
use crate::tools::check::flags::Check;
use crate::tools::check::report::Report;
use crate::tools::check::run::Run;

pub(crate) fn check(
    globals: &Globals,
    check: &Check,
    output: &mut Output,
) -> Result<Exit, Problem> {
    let (Check::Linearizable { load, .. }
    | Check::Causal { load }
    | Check::Converge { load }
    | Check::Watch { load }) = check;
    let run = Run::new(globals, load, nodes::find(globals, output)?)?;
    let (name, findings) = match check {
        Check::Linearizable { freshness, .. } => {
            ("linearizable", linearizable::check(&run, freshness.read())?)
        }
        Check::Causal { .. } => ("causal", causal::check(&run)?),
        Check::Converge { .. } => ("converge", converge::check(&run)),
        Check::Watch { .. } => ("watch", watch::check(&run)?),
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
    output.answer(&Report::new(name, &run, &findings))
}
