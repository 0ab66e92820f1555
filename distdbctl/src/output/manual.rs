//! A page of the manual. [`markdown`] reads its text, [`usage`] derives synopses and flags from the
//! definition of the command line, and [`render`] lays it out.

pub(crate) mod markdown;
pub(crate) mod render;
pub(crate) mod usage;

use crate::output::manual::markdown::MarkdownBlock;

/// A page of the manual.
#[derive(Debug)]
pub(crate) struct ManualPage {
    pub(crate) name: String,
    pub(crate) section: &'static str,
    pub(crate) summary: String,
    pub(crate) blocks: Vec<MarkdownBlock>,
}

impl ManualPage {
    /// Returns the page's name in `distdbctl help`, without a prefix such as `distdb-`.
    pub(crate) fn topic(&self) -> &str {
        topic(&self.name)
    }
}

pub(crate) fn topic(name: &str) -> &str {
    name.split_once('-').map_or(name, |(_, topic)| topic)
}
