//! The flags of `member`, `mode`, `explain`, `wait`, `health` and `sync`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use common::identity::NodeName;
use common::modes;
use common::ops::admin::Purpose;

use crate::term::arguments::duration;
use crate::term::flags::words;

/// `member`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Member {
    /// List the members, like the command members; exit 7 if one is not up
    #[command(visible_alias = "ls")]
    List,
    /// Print a token with which a new node can join
    Invite {
        /// Only for a node of this name; needed to replace a member that has lost its disk
        #[arg(long)]
        name: Option<NodeName>,
        /// How many nodes may join with it
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
        uses: u32,
        /// How long it is valid
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration)]
        ttl: Duration,
        /// The node stays an observer, even if a seat is free
        #[arg(long)]
        observer: bool,
    },
    /// List the open invitations
    Invitations,
    /// Close an invitation
    Withdraw {
        /// Its id, or its token
        invitation: String,
    },
    /// Give members new keys, and print them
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
    Remove(Change),
    /// Make a learner a voter, and print the new quorum
    Promote(Change),
    /// Set or print how many members vote; the others are observers
    Seats {
        /// Best an odd number: 3 voters survive the loss of one, 5 that of two
        #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=64))]
        seats: Option<u8>,
    },
    /// Transfer leadership, and print the new leader
    #[command(alias = "move-leader")]
    Transfer {
        /// The next leader, by name or id; default: the most up-to-date voter
        member: Option<String>,
    },
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Change {
    /// The member's name or id
    #[arg(value_name = "NAME")]
    pub(crate) member: String,
    /// Only print what would happen; exit 7 if writes would stop
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// `upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum Upgrade {
    /// Raise the cluster's version once all members run the new one; there is no way back
    Finalize,
}

/// `mode`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Mode {
    /// Print the table of prefixes; the longest matching prefix decides
    #[command(visible_alias = "ls")]
    List,
    /// Set the mode for the keys with a prefix, and print the table
    Set {
        /// The prefix of the keys
        prefix: OsString,
        /// Their replication mode
        #[arg(value_enum)]
        mode: ModeName,
        /// What happens to concurrent writes (causal mode; default: siblings)
        #[arg(long, value_enum, value_name = "NAME")]
        resolver: Option<ResolverName>,
        /// Only check whether it is possible
        #[arg(long)]
        dry_run: bool,
    },
}

words! {
    /// What MODE takes.
    ModeName: modes::Mode {
        /// Sent to all connected peers: the fastest mode, but writes may be lost
        Broadcast,
        /// On this node's disk, then on all others: always writable, keeps concurrent writes
        Causal,
        /// On the disks of a majority: strongly consistent
        Raft,
    }
}

words! {
    /// What `--resolver` takes.
    ResolverName: modes::Resolver {
        /// The latest wins, and all are kept until somebody resolves the conflict
        Siblings,
        /// The latest wins
        Lww,
        /// The largest number wins
        Max,
        /// The smallest number wins
        Min,
        /// A counter: incr adds to it
        Counter,
        /// A set: add and remove change it
        Set,
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Explain {
    /// The key; default: keys in the mode that the cluster was founded in
    pub(crate) key: Option<OsString>,
    /// Only reads, or only writes
    #[arg(long = "for", value_enum, value_name = "WHAT")]
    pub(crate) purpose: Option<PurposeName>,
}

words! {
    /// What `--for` takes.
    PurposeName: Purpose {
        /// Linearizable reads
        Read,
        /// Writes
        Write,
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Wait {
    /// synced, leader, members=N, key KEY or 'revision>=N'
    #[arg(required = true, value_name = "CONDITION")]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Health {
    /// Exit 7 also if no backup was stored within this time
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) backup_within: Option<Duration>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Sync {
    /// Only keys with this prefix; default: all
    pub(crate) prefix: Option<OsString>,
    /// Only print the keys in causal mode that differ
    #[arg(long)]
    pub(crate) dry_run: bool,
}
