//! `access`: manages the access rules.

use clap::Subcommand;
use distdb_protocol::access::{AccessRule, Coverage, Right};
use distdb_protocol::ops::access::{AccessRules, Allow, Disallow, Inquiry, Verdict};
use distdb_protocol::ops::request::Request;

use crate::cmd::changed_field::IfExistsFlag;
use crate::cmd::prepared_request::PreparedRequest;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::words;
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
        /// Has no effect; scripts for older clusters give it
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
        /// Has no effect; scripts for older clusters give it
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

pub(crate) fn access(access: AccessCommand) -> Result<PreparedRequest, CliError> {
    let all = |rights: Vec<RightName>| rights.into_iter().map(Right::from).collect();
    let request = match access {
        // An empty prefix is probably an unset variable in a script, and must not grant access to
        // all keys.
        AccessCommand::Allow { prefix: Some(prefix), .. } if prefix.is_empty() => {
            return Err(CliError::usage("the prefix is empty")
                .with_hint("omit the prefix to cover all keys"));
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
