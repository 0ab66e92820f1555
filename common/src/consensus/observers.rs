//! How the members that do not vote get the log: from a *feeder*, in a tree below the leader.
//!
//! These modules decide who feeds whom, and when; safety does not depend on those choices. It does
//! depend on which entries are fed and how they are appended, because an observer may be promoted
//! and then votes with that log. That is [rule 9](crate::consensus), and its code is in `append`.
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
