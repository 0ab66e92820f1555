//! The arguments that `once`, `queue`, `register`, `render` and `exec` share.

use clap::Args as ClapArgs;
use distdb_protocol::ops::keys::Read;
use distdb_protocol::ops::name;

use crate::flags::FreshnessFlags;

// The flags for a service's first read of its keys, when the cluster may be down.
#[derive(Debug, Clone, Copy, Default, ClapArgs)]
pub(crate) struct FirstReadFlags {
    #[command(flatten)]
    freshness: FreshnessFlags,
    /// Start from this node's copy, with a warning, if no majority answers within --timeout
    #[arg(long, conflicts_with_all = ["read", "stale"])]
    pub(crate) or_stale: bool,
}

impl FirstReadFlags {
    pub(crate) fn read(self) -> Option<Read> {
        self.freshness.read()
    }

    pub(crate) fn may_be_stale(self) -> bool {
        self.or_stale || self.read() == Some(Read::Stale)
    }
}

/// Parses the name of a job, queue or service.
pub(crate) fn name(text: &str) -> Result<String, String> {
    name::check(text).map(|()| text.to_owned()).map_err(|failure| failure.message)
}

/// Parses a shell command. An empty one, as from an unset variable, is refused because it would
/// always succeed.
pub(crate) fn shell_line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("expected a command".to_owned()) } else { Ok(text.to_owned()) }
}
