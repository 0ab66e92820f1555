//! The peer protocol over TLS: each side sends a [`hello`](crate::cluster::hello), then [`frame`]s.
//!
//! Two members share one connection, which the member with the smaller id dials. If the other
//! member needs the connection, for example after a start, it dials too, and is dialled back at the
//! address in its hello. So no tie-break is needed if both dial at the same time, and a wrong
//! address is noticed at once.
//!
//! A node that is not a member has no such connection: it can only ask to join
//! ([`joining`](crate::cluster::joining)).

pub mod fragment;
pub mod frame;
