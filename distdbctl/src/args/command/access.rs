//! The flags of `access`.

use clap::Subcommand;
use common::access::Right;

/// `access`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Access {
    /// Give rights to a user or a group, and print the rules
    Allow {
        /// A user's name or uid, or @ and a group's name or gid
        who: String,
        /// The rights, with commas between them
        #[arg(value_enum, value_delimiter = ',', num_args = 1, required = true, action = clap::ArgAction::Set)]
        rights: Vec<RightName>,
        /// Only for keys and locks with this prefix; default: all
        prefix: Option<String>,
        /// Confirm the first rule, which shuts out all other users
        #[arg(long)]
        yes: bool,
    },
    /// Print the rules
    #[command(visible_alias = "ls")]
    List,
    /// Take rights away, and print the rules; exit 1 if there were none
    #[command(visible_alias = "rm")]
    Remove {
        /// The user or group, as the rule names it
        who: String,
        /// Only these rights; default: all
        #[arg(value_enum, value_delimiter = ',', num_args = 1, action = clap::ArgAction::Set)]
        rights: Option<Vec<RightName>>,
        /// Only from the rule with this prefix; default: from all
        prefix: Option<String>,
        /// Confirm removing the last rule, which lets everybody do everything
        #[arg(long)]
        yes: bool,
    },
    /// Print which rule gives somebody a right on this node; exit 77 if none does
    Check {
        /// A user or @group
        who: String,
        /// The right in question
        #[arg(value_enum)]
        right: RightName,
        /// A key or a prefix; default: all keys
        key: Option<String>,
    },
}

words! {
    /// What RIGHTS takes.
    RightName: Right {
        /// Get, list and watch keys
        Read,
        /// Put and delete keys
        Write,
        /// Take locks, and stand in elections
        Lock,
        /// Everything, including members, modes and these rules
        Admin,
    }
}
