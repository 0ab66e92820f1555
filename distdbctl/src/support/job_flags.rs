//! The arguments that `once`, `queue`, `register`, `render` and `exec` share.

use clap::Args as ClapArgs;
use common::ops::keys::Read;

use crate::term::flags::FreshnessFlags;

// How a service gets its keys at its start, when the cluster may be down.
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

/// Short enough that the other parts of a key still fit.
const NAME_BYTES_MAX: usize = 256;

/// One part of a key. With a slash, the keys of one name could lie among those of another.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let is_part = !text.contains(|it: char| it == '/' || it.is_control());
    if is_part && (1..=NAME_BYTES_MAX).contains(&text.strip_suffix(".failed").unwrap_or(text).len())
    {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} bytes without a slash or control characters"))
}

/// An empty one, as from a variable that is not set, would always succeed.
pub(crate) fn shell_line(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("expected a command".to_owned()) } else { Ok(text.to_owned()) }
}
