//! Opens the connections between nodes: [`accept`] serves the peer port, and [`dial`] connects to
//! the members and seeds. Each connection is then handed to [`crate::peers`], [`crate::join`] or
//! [`crate::agent`]. [`address_monitor`] checks that other nodes can reach the peer port.

pub(crate) mod accept;
pub(crate) mod address_monitor;
pub(crate) mod dial;
mod handshake_limits;
pub(crate) mod rebind;
