//! `access`: manages the access rules.

use clap::{Args as ClapArgs, Subcommand};
use distdb_protocol::access::{AccessRule, Coverage, ROLE, Right};
use distdb_protocol::ops::access::{AccessRules, Allow, Disallow, Inquiry, Verdict};
use distdb_protocol::ops::failure::Applied;
use distdb_protocol::ops::request::Request;
use nix::unistd::{Group, User};

use crate::cmd::changed_field::{self, AnswerWithChanged, IfExistsFlag};
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::{arguments, words};
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};
use crate::output::quoting::quoted;

/// The subcommands of `access`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum AccessCommand {
    /// Grant permissions to a user or a group, and print the rules
    Allow(AllowArgs),
    /// Print the rules
    #[command(visible_alias = "ls")]
    List,
    /// Revoke permissions, and print the rules; exit 1 if there were none
    #[command(visible_alias = "rm")]
    Remove {
        /// The user or group, as the rule names it
        who: String,
        /// Only these permissions; default: all
        #[arg(value_enum, value_delimiter = ',', num_args = 1, action = clap::ArgAction::Set)]
        rights: Option<Vec<RightName>>,
        /// Only from the rule with this prefix; default: from all
        prefix: Option<String>,
        /// Has no effect; scripts for older clusters give it
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        if_exists: IfExistsFlag,
    },
    /// Print the rule that grants a permission on this node; exit 77 if none does
    Check {
        /// A user, @group, role:ROLE or role:ROLE/USER
        who: String,
        /// The permission to check
        #[arg(value_enum)]
        right: RightName,
        /// A key or a prefix; default: all keys
        key: Option<String>,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct AllowArgs {
    /// A user's name or uid, @ and a group's name or gid, role:ROLE for agents, or role:ROLE/USER
    /// for one user on them
    who: String,
    /// The permissions, separated by commas
    #[arg(value_enum, value_delimiter = ',', num_args = 1, required = true, action = clap::ArgAction::Set)]
    rights: Vec<RightName>,
    /// Only for these keys or locks and the folders below them, or for prefixes that end in a
    /// separator; default: all
    #[arg(value_name = "PREFIX")]
    pub(crate) prefixes: Vec<String>,
    /// Has no effect; scripts for older clusters give it
    #[arg(long)]
    yes: bool,
}

impl AllowArgs {
    /// Returns one request for each prefix, after checking all of them.
    fn requests(&self) -> Result<Vec<Request>, CliError> {
        let rights = Vec::from_iter(self.rights.iter().copied().map(Right::from));
        let allow = |prefix| {
            let all_keys = Allow { yes: self.yes, ..Allow::new(self.who.clone(), rights.clone()) };
            Request::AccessAllow(Allow { prefix, ..all_keys })
        };
        if self.prefixes.is_empty() {
            return Ok(vec![allow(String::new())]);
        }
        self.prefixes.iter().map(|prefix| rule_prefix(prefix).map(allow)).collect()
    }
}

fn rule_prefix(prefix: &str) -> Result<String, CliError> {
    let all_keys = "omit the prefix to cover all keys";
    // An empty prefix is probably an unset variable in a script, and must not grant access to all
    // keys.
    if prefix.is_empty() {
        return Err(CliError::usage("the prefix is empty").with_hint(all_keys));
    }
    if prefix.ends_with('*') {
        let hint = match prefix.trim_end_matches('*') {
            "" => all_keys.to_owned(),
            stem => format!("write {}", quoted(stem.as_ref())),
        };
        return Err(CliError::usage("* is not a wildcard in a prefix").with_hint(hint));
    }
    arguments::prefix(prefix.as_ref())
}

words! {
    /// The permissions that the RIGHTS argument accepts.
    RightName: Right {
        /// Get, list and watch keys
        Read,
        /// Put and delete keys
        Write,
        /// Take locks, and take part in elections
        Lock,
        /// Everything, including members, modes and these rules
        Admin,
    }
}

pub(crate) fn access(access: AccessCommand) -> Result<PreparedRequest, CliError> {
    let all = |rights: Vec<RightName>| rights.into_iter().map(Right::from).collect();
    let request = match access {
        AccessCommand::Allow(args) => {
            let Ok([request]) = <[Request; 1]>::try_from(args.requests()?) else {
                return Err(CliError::usage("only one prefix per line is allowed in a batch"));
            };
            request
        }
        AccessCommand::Remove { who, rights, prefix, yes, if_exists } => {
            let disallow = Disallow { who, rights: rights.map(all), prefix, yes };
            return Ok(printing_rules(Request::AccessRemove(disallow)).if_exists(if_exists));
        }
        AccessCommand::List => Request::AccessList,
        AccessCommand::Check { who, right, key } => {
            let inquiry =
                Inquiry { key: key.unwrap_or_default(), ..Inquiry::new(who, right.into()) };
            return Ok(PreparedRequest::new(Request::AccessCheck(inquiry), |verdict: Verdict| {
                let is_allowed = verdict.allowed;
                CommandOutput::new(TextOutput::plain(&verdict.reason), verdict)
                    .or(is_allowed, CliExitCode::NOT_PERMITTED)
            }));
        }
    };
    Ok(printing_rules(request))
}

/// Runs `access allow` as a command of its own, which takes several prefixes.
pub(crate) fn allow(
    client: &mut CliNodeClient,
    args: &AllowArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let mut changed = None;
    let mut line = Vec::new();
    for (done, request) in args.requests()?.iter().enumerate() {
        let judge = output.is_json().then(|| changed_field::judge(client, request)).flatten();
        line = client.call_raw(request, None).map_err(|error| after_prefixes(error, done))?;
        changed = changed.max(judge.and_then(|judge| judge(&line)));
    }
    if client.globals.host.is_none() {
        warn_if_unknown(&args.who, output);
    }
    let answer = (printing_rules(Request::AccessList).view)(&line)?;
    match changed {
        Some(changed) => output.answer(&AnswerWithChanged { changed, answer, stands_alone: false }),
        None => output.answer(&*answer),
    }
}

/// Adds to `error` that the rules for `done` earlier prefixes were stored.
fn after_prefixes(error: CliError, done: usize) -> CliError {
    if done == 0 {
        return error;
    }
    let message = format!("{error}; the rules for the first {done} prefixes were stored");
    let applied = if error.may_be_applied() { error.applied } else { Some(Applied::Yes) };
    CliError { message, applied, ..error }
}

/// Warns if `who` names a user or group that this machine lacks. That is no error, because other
/// members may have it.
fn warn_if_unknown(who: &str, output: &CliOutputStreams) {
    let (kind, name) = who.strip_prefix('@').map_or(("user", who), |group| ("group", group));
    let is_unknown = match kind {
        _ if who.starts_with(ROLE) || name.parse::<u32>().is_ok() => false,
        "group" => matches!(Group::from_name(name), Ok(None)),
        _ => matches!(User::from_name(name), Ok(None)),
    };
    if is_unknown {
        output.note(&format!("warning: there is no {kind} {name} on this machine"));
    }
}

fn printing_rules(request: Request) -> PreparedRequest {
    PreparedRequest::new(request, |AccessRules { rules }| {
        const COLUMNS: &[&str] = &["who", "rights", "prefix", "also"];
        let is_wide = |rule: &AccessRule| rule.covers == Some(Coverage::LongerNames);
        let width = COLUMNS.len() - usize::from(!rules.iter().any(is_wide));
        let rows = rules.iter().map(|rule| {
            let rights: Vec<_> = rule.rights.iter().map(Right::to_string).collect();
            let also = if is_wide(rule) { "longer names" } else { "-" };
            [&rule.who, &rights.join(","), &rule.prefix, also].map(str::to_owned)[..width].to_vec()
        });
        CommandOutput::each(TextOutput::Table(&COLUMNS[..width], rows.collect()), rules)
    })
}
