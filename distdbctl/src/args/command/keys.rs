//! The flags of what reads and changes keys.

use std::ffi::{OsStr, OsString};

use clap::{Args as ClapArgs, Subcommand};
use common::clock::Dot;
use common::clock::context::Context;
use common::ops::acks::Acks;
use common::ops::keys::Read;

use crate::args::command::data::{Guard, Once, PutGuard, When};
use crate::args::dot;

// What every write takes.
#[derive(Debug, Clone, Default, ClapArgs)]
pub(crate) struct Writing {
    /// How many nodes must have the write on their disks before it is confirmed (causal mode)
    #[arg(long, value_name = "N|majority|all")]
    acks: Option<Acks>,
    /// What was seen before: the `context` of an earlier answer (causal mode)
    #[arg(long, value_name = "TEXT")]
    pub(crate) context: Option<Context>,
    #[command(flatten)]
    pub(crate) once: Once,
}

impl Writing {
    pub(crate) fn acks(&self) -> Acks {
        self.acks.unwrap_or_default()
    }
}

// A value of the command line, or of stdin.
#[derive(Debug, ClapArgs)]
pub(crate) struct Source {
    /// The value, up to 1 MiB; default, or '-': stdin
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Whether the value stands behind `--`, so that `-` is a value.
    #[arg(skip)]
    pub(crate) is_literal: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Put {
    /// The key: 1 to 1,024 bytes of UTF-8 without control characters
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) source: Source,
    #[command(flatten)]
    pub(crate) guard: Guard,
    #[command(flatten)]
    pub(crate) put_guard: PutGuard,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

impl Put {
    /// One without a flag.
    pub(crate) fn plain(key: &OsStr, value: &OsStr) -> Self {
        let source = Source { value: Some(value.into()), is_literal: false };
        let (guard, put_guard, writing) = Default::default();
        Self { key: key.into(), source, guard, put_guard, writing }
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Get {
    /// The key
    pub(crate) key: OsString,
    /// Print all concurrent values, one per line: value, NODE:COUNTER of its write, time
    #[arg(long)]
    pub(crate) siblings: bool,
    /// What the node must have seen: the `context` of an earlier answer (causal mode)
    #[arg(long, value_name = "TEXT")]
    pub(crate) context: Option<Context>,
    #[command(flatten)]
    pub(crate) when: When,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

// How fresh a read is to be. Without a word, as fresh as the keys' mode has it.
#[derive(Debug, Clone, Copy, Default, ClapArgs)]
pub(crate) struct Freshness {
    /// How fresh the answer must be
    #[arg(long, value_enum, value_name = "HOW")]
    read: Option<ReadLevel>,
    /// What users of other stores try first.
    #[arg(long, hide = true, conflicts_with = "read")]
    stale: bool,
}

impl Freshness {
    pub(crate) fn read(self) -> Option<Read> {
        if self.stale { Some(Read::Stale) } else { self.read.map(Into::into) }
    }
}

words! {
    /// What `--read` takes.
    ReadLevel: Read {
        /// The latest state; the default in raft mode
        Linearizable,
        /// This node's copy, but not older than what the session has seen; the default with --session
        Session,
        /// This node's copy, even if it is old or the node is cut off
        Stale,
    }
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Delete {
    /// The key
    #[arg(required_unless_present_any = ["prefix", "all"], conflicts_with_all = ["prefix", "all"])]
    pub(crate) key: Option<OsString>,
    /// Delete all keys with this prefix; it must not be empty (use --all for all keys)
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Delete all keys
    #[arg(long, conflicts_with = "prefix")]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) guard: Guard,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct List {
    /// Only keys with this prefix; default: all
    pub(crate) prefix: Option<OsString>,
    /// Print only the keys
    #[arg(long)]
    pub(crate) keys: bool,
    /// Print only the values
    #[arg(long, conflicts_with_all = ["keys", "count"])]
    pub(crate) values: bool,
    /// Print only their number
    #[arg(long, conflicts_with = "keys")]
    pub(crate) count: bool,
    /// Only this key and those after it
    #[arg(long, value_name = "KEY")]
    pub(crate) start: Option<OsString>,
    /// Only the keys before this one
    #[arg(long, value_name = "KEY")]
    pub(crate) end: Option<OsString>,
    /// The maximum number of keys; 0: no limit
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
    #[command(flatten)]
    pub(crate) when: When,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Incr {
    /// The counter
    pub(crate) key: OsString,
    /// The amount; it may be negative
    #[arg(allow_negative_numbers = true, default_value_t = 1)]
    pub(crate) delta: i64,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Elements {
    /// The set
    pub(crate) key: OsString,
    /// The elements; each is a separate request
    #[arg(required = true, value_name = "ELEMENT", allow_negative_numbers = true)]
    pub(crate) elements: Vec<OsString>,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

/// `conflicts`.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Conflicts {
    /// List the keys with conflicts, and the number of their values; exit 5 if there are any
    #[command(visible_alias = "ls")]
    List {
        /// Only keys with this prefix; default: all
        prefix: Option<OsString>,
    },
    /// Print all concurrent values of a key, like get --siblings; exit 5 if it has a conflict
    Show {
        /// The key
        key: OsString,
    },
    /// Replace all concurrent values by one
    Resolve(Resolve),
}

#[derive(Debug, ClapArgs)]
pub(crate) struct Resolve {
    /// The key
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) source: Source,
    /// Use the value of this write
    #[arg(long, value_name = "NODE:COUNTER", conflicts_with = "value", value_parser = dot)]
    pub(crate) take: Option<Dot>,
    /// What was seen before, and is replaced: the `context` of an earlier answer
    #[arg(long, value_name = "TEXT", conflicts_with = "take")]
    pub(crate) context: Option<Context>,
}
