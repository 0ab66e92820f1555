//! `once`: a job that all machines start, and one runs.
//!
//! `once/NAME` is a lock, and a key. The key says when the last successful run began, and is read and
//! written under the lock. That is the caller's wall clock, which its timer goes by, too: the clock of
//! leases stands still while the cluster is down.

use std::ffi::{OsStr, OsString};
use std::time::{Duration, SystemTime};

use clap::Args as ClapArgs;
use common::key::Key;
use common::ops::compare::Conditions;
use common::ops::keys::Put;
use common::ops::locks::Sharing;
use common::ops::reply::{Get, Written};
use common::ops::request::Request;
use humantime::{format_rfc3339_millis, parse_rfc3339};

use crate::cmd::hold::charge::Ending;
use crate::cmd::hold::flags::Claim;
use crate::cmd::hold::{self, Held, Wanted};
use crate::cmd::job_flags::name;
use crate::cmd::kv;
use crate::process::child;
use crate::term::answer;
use crate::term::arguments::{self, duration};
use crate::term::exit::Exit;
use crate::term::flags::Globals;
use crate::term::output::Output;
use crate::term::problem::Problem;

#[derive(Debug, ClapArgs)]
pub(crate) struct Once {
    /// The name of the job
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// The period, such as 1d; required
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) per: Duration,
    #[command(flatten)]
    pub(crate) claim: Claim,
    /// The command to run
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

pub(super) fn once(globals: &Globals, once: &Once, output: &mut Output) -> Result<Exit, Problem> {
    child::close_inherited();
    let (name, called) =
        (arguments::key(OsStr::new(&format!("once/{}", once.name)))?, SystemTime::now());
    let (sharing, value) = (Sharing::Exclusive, hold::whereabouts());
    let wanted = Wanted { name: name.clone(), sharing, value, is_election: false };
    let mut held = match hold::get(globals, &wanted, &once.claim, output)? {
        Ok(held) => held,
        Err(exit) => return Ok(exit),
    };
    let ending = run_if_due(&mut held, &name, once, called, output);
    held.release(&name, matches!(ending, Ok(Ending::Lost(_))), output);
    ending?.exit(&name)
}

fn run_if_due(
    held: &mut Held,
    name: &Key,
    once: &Once,
    called: SystemTime,
    output: &Output,
) -> Result<Ending, Problem> {
    let last: Get = held.tenure.another_client().ask(&Request::get(name.clone(), None))?;
    let last = last.item.as_ref().map(answer::of).transpose()?.unwrap_or_default();
    let last = String::from_utf8_lossy(&last);
    // From the call on, so that those who waited for a long run don't repeat it. A run far in the
    // future was timed by a wrong clock, and must not block the job until then.
    let most = once.per.mul_f64(0.9);
    let began = last.split(' ').next().and_then(|time| parse_rfc3339(time).ok());
    if began.is_some_and(|began| called < began + most && began < SystemTime::now() + most) {
        // Cron would send it as a mail from all other machines.
        if output.has_spectator() || output.is_verbose() {
            output.note(&format!("{} is done for this period: {last}", once.name));
        }
        return Ok(Ending::Ended(Exit::of_code(Some(once.claim.conflict_exit_code.into()))));
    }
    let conditions = Conditions { fence: Some(held.token), ..Conditions::default() };
    let put = |value| {
        let put = Put::new(name.clone(), kv::checked(value)?);
        Ok::<_, Problem>(Request::Put(Put { conditions: conditions.clone(), ..put }))
    };
    // Without the right or the room to store its result, the job would run at every call.
    held.tenure.conclude::<Written>(&put(last.as_bytes().to_vec())?)?;
    held.tenure.freshen()?;
    if let Some(signal) = held.signals.ending() {
        return Ok(Ending::Ended(Exit::of_signal(signal as i32)));
    }
    let began = format!("{} ", format_rfc3339_millis(SystemTime::now()));
    let ending = held.run(&once.command, output.voice())?;
    if ending == Ending::Ended(Exit::DONE) {
        let put = put([began.as_bytes(), hold::whereabouts().as_bytes()].concat())?;
        held.tenure.conclude::<Written>(&put).map_err(|problem| hold::unrecorded(&problem))?;
    }
    Ok(ending)
}
