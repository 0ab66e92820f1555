//! Parses the addresses that the etcd gateway and the DNS server listen on.

use std::error::Error;
use std::net::{SocketAddr, ToSocketAddrs};
use std::{fmt, io};

/// Parses `HOST:PORT`, and resolves the host if it is a name.
pub fn read(text: &str) -> Result<SocketAddr, Box<dyn Error + Send + Sync>> {
    if let Some((_, rest)) = text.split_once("://") {
        let rest = rest.trim_end_matches('/');
        return Err(format!("expected HOST:PORT, not a URL: try {rest}").into());
    }
    match text.trim().to_socket_addrs() {
        // Prefer an IPv4 address, because most clients of `localhost` try IPv4.
        Ok(found) => Ok(found.min_by_key(SocketAddr::is_ipv6).ok_or("the name has no address")?),
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
            Err(format!("{error}; expected HOST:PORT, such as 127.0.0.1:2379").into())
        }
        Err(error) => Err(UnresolvedHost(error).into()),
    }
}

/// Parses an address as [`read`] does, but also accepts a bare port, which means 127.0.0.1.
pub fn local(text: &str) -> Result<SocketAddr, Box<dyn Error + Send + Sync>> {
    let port = text.trim().trim_start_matches(':').parse::<u16>();
    port.map_or_else(|_| read(text), |port| Ok(([127, 0, 0, 1], port).into()))
}

/// The error for a host name that could not be resolved. A later attempt may succeed.
#[derive(Debug)]
pub struct UnresolvedHost(io::Error);

impl UnresolvedHost {
    /// Whether clap refused a command line because a host name could not be resolved.
    pub fn has_caused(error: &clap::Error) -> bool {
        error.source().is_some_and(<dyn Error>::is::<Self>)
    }
}

impl fmt::Display for UnresolvedHost {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

impl Error for UnresolvedHost {}
