//! What several commands share.

pub(crate) mod binary_keys;
pub(crate) mod change_watcher;
pub(crate) mod changed_field;
pub(crate) mod flags;
pub(crate) mod job_flags;
pub(crate) mod key_follower;
pub(crate) mod key_snapshot;
pub(crate) mod locking;
pub(crate) mod operands;
pub(crate) mod pipeline;
pub(crate) mod prefix_checks;
pub(crate) mod prefix_update;
pub(crate) mod prepared_request;
pub(crate) mod printing;
pub(crate) mod ranges;
pub(crate) mod readable;
pub(crate) mod rollout;
pub(crate) mod undo_warning;
