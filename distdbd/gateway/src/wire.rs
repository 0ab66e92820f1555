//! Encodes and decodes etcd's messages in HTTP bodies, as gRPC or as JSON.
//!
//! [`requests`] reads the messages, and [`response`] writes them. [`backlog`] limits the memory for
//! responses that clients have not read.

pub(crate) mod backlog;
pub(crate) mod read_budget;
pub(crate) mod requests;
pub(crate) mod response;
mod txn_size;
