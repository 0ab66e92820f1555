//! The commands that coordinate and run users' programs.

pub(crate) mod elect;
pub(crate) mod exec;
pub(crate) mod key_follower;
pub(crate) mod leader;
pub(crate) mod lock;
pub(crate) mod locking;
pub(crate) mod once;
pub(crate) mod queue;
pub(crate) mod register;
pub(crate) mod render;
pub(crate) mod rollout;
