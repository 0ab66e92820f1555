//! The arguments that `once`, `queue`, `register`, `render` and `exec` share.

use clap::Args as ClapArgs;
use distdb_protocol::ops::keys::Read;

use crate::term::flags::FreshnessFlags;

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

/// The longest name of a job, queue or service. It leaves room for the other parts of their keys.
const NAME_BYTES_MAX: usize = 256;

/// Parses a name that becomes one part of a key. Slashes are refused, because the keys of one name
/// could then lie among those of another.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let is_part = !text.contains(|character: char| character == '/' || character.is_control());
    if is_part && (1..=NAME_BYTES_MAX).contains(&text.strip_suffix(".failed").unwrap_or(text).len())
    {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} bytes without a slash or control characters"))
}

/// Parses a shell command. An empty one, as from an unset variable, is refused because it would
/// always succeed.
pub(crate) fn shell_line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("expected a command".to_owned()) } else { Ok(text.to_owned()) }
}
