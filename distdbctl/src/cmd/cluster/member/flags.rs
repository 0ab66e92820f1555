//! The subcommands and flags of `member`.

use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use distdb_protocol::access::ROLE;
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::placement::read_zone;

use crate::cmd::changed_field::IfExistsFlag;
use crate::flags::arguments::{duration, duration_or_zero};

/// The subcommands of `member`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum MemberCommand {
    /// List the members, like distdbctl members; exit 7 if one is not up
    #[command(visible_alias = "ls")]
    List,
    /// Create a join token for a new node, and print it
    Invite {
        /// Only for a node of this name; needed to replace a member that has lost its disk
        #[arg(long)]
        name: Option<NodeName>,
        /// How many nodes may join with it; default: 1
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        /// How long it is valid
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        ttl: Duration,
        /// The node joins as an observer, and is never promoted
        #[arg(long)]
        observer: bool,
        /// The token is for agents, which store no data, and have the permissions of role:ROLE
        #[arg(long, value_name = "ROLE", conflicts_with = "observer", value_parser = role)]
        agent: Option<NodeName>,
    },
    /// List the agents, with their members, or since when they are away
    Agents,
    /// Revoke an agent, and end its connections; exit 1 if there is none of this name
    Revoke {
        /// The agent's name
        name: NodeName,
        #[command(flatten)]
        if_exists: IfExistsFlag,
    },
    /// List the open invitations
    Invitations,
    /// Revoke an invitation
    Withdraw {
        /// Its id, or its token
        invitation: String,
        #[command(flatten)]
        if_exists: IfExistsFlag,
    },
    /// Rotate the TLS keys of members, and print the new public keys
    RotateKey {
        /// The member's name or id; default: this node
        #[arg(value_name = "NAME")]
        member: Option<String>,
        /// All members
        #[arg(long, conflicts_with = "member")]
        all: bool,
    },
    /// Remove a member, and print the new quorum
    #[command(visible_alias = "rm")]
    Remove(MemberRemoveArgs),
    /// Make a learner a voter, and print the new quorum
    Promote(MemberChangeArgs),
    /// Set or print the number of voters; other members are observers
    Seats {
        /// The number of voters; 3 tolerate one failure, and 5 tolerate two
        #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
        seats: Option<u8>,
    },
    /// Remove the non-voters that have long been down, and print their names
    Prune {
        /// Only those that have been down for this long
        #[arg(long, value_name = "DURATION", default_value = "72h", value_parser = duration_or_zero)]
        down_for: Duration,
        /// Only print their names
        #[arg(long)]
        dry_run: bool,
    },
    /// Give the vote of a voter to an observer
    Swap {
        /// The member that becomes an observer, by name or id
        voter: String,
        /// The member that becomes a voter
        observer: String,
        /// Only print what would happen; exit 7 if writes would stop
        #[arg(long)]
        dry_run: bool,
    },
    /// Set or print the zone that is preferred for the leader
    LeaderZone {
        /// The --zone of a member
        #[arg(value_parser = read_zone)]
        zone: Option<String>,
        /// Prefer no zone
        #[arg(long, conflicts_with = "zone")]
        clear: bool,
    },
    /// Transfer leadership, and print the new leader
    #[command(alias = "move-leader")]
    Transfer {
        /// The next leader, by name or id; default: the most up-to-date voter
        member: Option<String>,
    },
}

fn role(text: &str) -> Result<NodeName, &'static str> {
    let role = text.strip_prefix(ROLE).unwrap_or(text).parse();
    role.map_err(|_| "expected a letter or digit, then up to 62 letters, digits, '.', '_' or '-'")
}

#[derive(Debug, ClapArgs)]
pub(crate) struct MemberChangeArgs {
    /// The member's name or id
    #[arg(value_name = "NAME")]
    pub(crate) member: String,
    /// Only print what would happen; exit 7 if writes would stop
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) if_exists: IfExistsFlag,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct MemberRemoveArgs {
    #[command(flatten)]
    pub(crate) change: MemberChangeArgs,
    /// Remove a member even if it may have unsent causal writes, and discard them
    #[arg(long)]
    pub(crate) force: bool,
}
