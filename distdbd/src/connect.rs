//! Opens the connections between nodes: [`accept`] serves the peer port, and [`dial`] calls the
//! members and seeds. Each connection then goes to [`crate::peers`], [`crate::join`] or
//! [`crate::agent`]. [`address_monitor`] checks that other nodes can reach the port.

pub(crate) mod accept;
pub(crate) mod address_monitor;
pub(crate) mod dial;
mod handshake_limits;
pub(crate) mod rebind;
