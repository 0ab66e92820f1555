//! How the members that do not vote get the log. They get only committed entries, so none of this
//! affects safety.
//!
//! | module | job |
//! |---|---|
//! | `feeding` | moves the entries from a feeder to its observers |
//! | `heartbeat_relay` | passes the leader's heartbeat down, and detects a failed feeder |
//! | `feeder_assignment` | the leader assigns the feeders, and polls the observers |
//! | `feed_status` | what the leader knows of each observer |
//! | `tree` | the shape of the tree, as a pure function |

pub(super) mod feed_status;
pub(super) mod feeder_assignment;
pub(super) mod feeding;
pub(super) mod heartbeat_relay;
pub(super) mod tree;
