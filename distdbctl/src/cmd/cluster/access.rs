//! `access`: manages the access rules.

mod locked_out;

use clap::Subcommand;
use distdb_protocol::access::{AccessRule, Coverage, Right, STRICT_VERSION};
use distdb_protocol::ops::access::{AccessRules, Allow, Disallow, Inquiry, Verdict};
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::status::Status;

use crate::cmd::changed_field::IfExistsFlag;
use crate::cmd::prefix_checks;
use crate::cmd::prepared_request::PreparedRequest;
use crate::connect::client::CliNodeClient;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::words;
use crate::output::CliOutputStreams;
use crate::output::answer::{CommandOutput, TextOutput};

/// The subcommands of `access`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum AccessCommand {
    /// Grant permissions to a user or a group, and print the rules
    Allow {
        /// A user's name or uid, @ and a group's name or gid, or role:ROLE for agents
        who: String,
        /// The permissions, separated by commas
        #[arg(value_enum, value_delimiter = ',', num_args = 1, required = true, action = clap::ArgAction::Set)]
        rights: Vec<RightName>,
        /// Only for this key or lock and the folder below it, or for a prefix that ends in a
        /// separator; default: all
        prefix: Option<String>,
        /// At cluster version 5: confirm the first rule, which locks out all other users, or a
        /// prefix that covers neighbouring keys
        #[arg(long)]
        yes: bool,
    },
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
        /// At cluster version 5: confirm removing the last rule, which lets everyone do everything
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        if_exists: IfExistsFlag,
    },
    /// Print the rule that grants a permission on this node; exit 77 if none does
    Check {
        /// A user, @group or role:ROLE
        who: String,
        /// The permission to check
        #[arg(value_enum)]
        right: RightName,
        /// A key or a prefix; default: all keys
        key: Option<String>,
    },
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

pub(crate) fn run(
    client: &mut CliNodeClient,
    command: AccessCommand,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    warn_of_effects(client, &command, output);
    access(command)?.run(client, output)
}

/// Whether the cluster is at a version at which a rule can lock nobody out, and covers no
/// neighbour. If the node can't tell, the request that follows fails too.
fn is_strict(client: &mut CliNodeClient) -> bool {
    let status = locked_out::look_up::<Status>(client, Request::Status);
    status.and_then(|status| status.raft).is_some_and(|raft| raft.cluster_version >= STRICT_VERSION)
}

/// At cluster version 5, warns about connected users who would lose access by a new rule. If
/// `--yes` has confirmed a prefix that covers a neighbour, it also names that neighbour.
pub(crate) fn warn_of_effects(
    client: &mut CliNodeClient,
    command: &AccessCommand,
    output: &CliOutputStreams,
) {
    let AccessCommand::Allow { who, rights, prefix, yes } = command else { return };
    if is_strict(client) {
        return;
    }
    let rights = rights.iter().copied().map(Right::from).collect();
    let prefix = prefix.clone().unwrap_or_default();
    let rule = Allow { who: who.clone(), rights, prefix, yes: *yes };
    if *yes && let Err(covered) = refuse_neighbour(client, &rule.prefix) {
        output.note(&covered.message);
    }
    for warning in locked_out::warnings(client, &rule) {
        output.note(&warning);
    }
}

/// Fails if a rule for a prefix such as `app` would cover keys both inside and outside `app/`.
fn refuse_neighbour(client: &mut CliNodeClient, prefix: &str) -> Result<(), CliError> {
    let search = prefix_checks::search_neighbours(client, prefix.as_bytes(), None)?;
    let Some(key) = search.neighbour().filter(|_| search.has_own_folder()) else { return Ok(()) };
    let message = format!("the prefix {prefix:?} also covers {key}, outside its folder");
    let hint = format!("write {prefix}/ for the folder alone, or add --yes for all these keys");
    Err(Failure::bad_request(message).with_hint(hint).into())
}

pub(crate) fn access(access: AccessCommand) -> Result<PreparedRequest, CliError> {
    let all = |rights: Vec<RightName>| rights.into_iter().map(Right::from).collect();
    let request = match access {
        // An empty prefix is probably an unset variable in a script, and must not grant access to
        // all keys.
        AccessCommand::Allow { prefix: Some(prefix), .. } if prefix.is_empty() => {
            return Err(CliError::usage("the prefix is empty")
                .with_hint("omit the prefix to cover all keys"));
        }
        AccessCommand::Allow { who, rights, prefix: Some(prefix), yes: false } => {
            let rule = Allow { who, rights: all(rights), prefix: prefix.clone(), yes: false };
            let prepared = printing_rules(Request::AccessAllow(rule));
            return Ok(prepared.checking(move |client| {
                if is_strict(client) { Ok(()) } else { refuse_neighbour(client, &prefix) }
            }));
        }
        AccessCommand::Allow { who, rights, prefix, yes } => Request::AccessAllow(Allow {
            who,
            rights: all(rights),
            prefix: prefix.unwrap_or_default(),
            yes,
        }),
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
