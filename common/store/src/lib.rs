//! The stored data of distdb's three replication modes, its backups, and the checkers of histories.
//!
//! The crate knows nothing of how nodes agree, so the command line and the gateway can read and
//! write backups without depending on the replication core. Like that core, it does no IO.
//!
//! # The modules, from the top down
//!
//! Each module imports only from the rows below its own. A test compares this table with the code.
//!
//! ```text
//! backup: writes the contents of a node to a file, and restores them
//! broadcast, causal: the keys of those two modes, with their versions
//! kv: the state that raft mode replicates: keys and their history, leases, locks, sessions
//! check: decides whether a history is linearizable, and whether its revisions fit
//! hash_tree, history: finds the keys in which two nodes differ; what clients did
//! key_map: the ordered map of the stores
//! bytes_shared, work_counter: serializes shared bytes; lets tests check how costs grow
//! ```

pub mod backup;
pub mod broadcast;
mod bytes_shared;
pub mod causal;
pub mod check;
pub mod hash_tree;
pub mod history;
mod key_map;
pub mod kv;
#[cfg(test)]
mod test_sampling;
pub mod work_counter;
