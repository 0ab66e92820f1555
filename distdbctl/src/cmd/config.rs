//! The commands that treat keys as configuration: they edit it, compare it, and roll it back.

pub(crate) mod apply;
pub(crate) mod compact;
pub(crate) mod diff;
pub(crate) mod edit;
pub(crate) mod history;
pub(crate) mod revert;
