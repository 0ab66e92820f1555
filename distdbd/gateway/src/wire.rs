//! Messages in the bodies of HTTP, as gRPC or as JSON.
//!
//! [`requests`] reads them, [`response`] writes them, and [`backlog`] limits what clients leave
//! unread.

pub(crate) mod backlog;
pub(crate) mod read_budget;
pub(crate) mod requests;
pub(crate) mod response;
