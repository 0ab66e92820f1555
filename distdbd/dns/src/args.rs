//! The command line of `distdb-dns`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use distdb_client::Config;
use distdb_client::raw::discovery;
use distdb_input::{address, duration};
use distdb_protocol::identity::NodeName;
use distdb_service::logging::{self, LogFormat};
use domain::base::Ttl;

use crate::zone::DnsZone;

/// The timeout of the DNS server's requests to distdbd. At startup, if the cluster has no majority,
/// the DNS server waits this long and then loads the services with a stale read.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers DNS queries for NAME.service.distdb from the keys of 'distdbctl register'
#[derive(Debug, Parser)]
#[command(name = "distdb-dns", version, max_term_width = 100)]
#[command(after_help = "The manual: distdbctl help dns")]
pub(crate) struct DnsArgs {
    /// The daemon's control socket; by default the only one in the runtime directory
    #[arg(long, env = "DISTDB_SOCKET", value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,

    /// The node's name, instead of --socket
    #[arg(long, env = "DISTDB_NODE", value_name = "NAME")]
    node: Option<NodeName>,

    /// The addresses for UDP and TCP, separated by commas
    #[arg(long, env = "DISTDB_DNS_LISTEN", value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:8600", value_parser = address::local)]
    pub(crate) listen: Vec<SocketAddr>,

    /// The domains to answer for, separated by commas
    #[arg(long, env = "DISTDB_DNS_DOMAIN", value_name = "NAME", value_delimiter = ',')]
    #[arg(default_value = "distdb", value_parser = DnsZone::new)]
    pub(crate) domain: Vec<DnsZone>,

    /// How long resolvers may cache an answer, also a negative one
    #[arg(long, env = "DISTDB_DNS_TTL", value_name = "DURATION")]
    #[arg(default_value = "1s", value_parser = ttl)]
    pub(crate) ttl: Ttl,

    /// Answer with at most N records, drawn anew each time; 1 spreads the clients of glibc
    #[arg(long, env = "DISTDB_DNS_MAX_RECORDS", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) max_records: Option<u16>,

    /// Serve /metrics, /livez and /readyz over HTTP; only on 127.0.0.1, unless an IP address is
    /// given
    #[arg(long, env = "DISTDB_DNS_METRICS", value_name = "[IP:]PORT")]
    #[arg(value_parser = address::local)]
    pub(crate) metrics: Option<SocketAddr>,

    /// Where the nodes' sockets are, as for distdbctl
    #[arg(long, env = "DISTDB_RUNTIME_DIR", value_name = "DIR", hide_short_help = true)]
    runtime_dir: Option<PathBuf>,

    /// Trust a daemon that runs as this user, as for distdbctl
    #[arg(long, env = "DISTDB_DAEMON_USER", value_name = "USER", hide_short_help = true)]
    daemon_user: Option<String>,

    /// The format of logs, on standard error
    #[arg(long, env = "DISTDB_LOG", value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log: LogFormat,

    /// The log level
    #[arg(long, env = "DISTDB_LOG_LEVEL", value_name = "LEVEL")]
    #[arg(default_value = "info", value_parser = logging::level)]
    pub(crate) log_level: tracing::Level,
}

impl DnsArgs {
    /// Returns the client settings for connecting to the daemon.
    pub(crate) fn config(&self) -> anyhow::Result<Config> {
        let find = || discovery::socket_of(self.node.as_ref(), self.runtime_dir.clone());
        let config = Config::new([self.socket.clone().map_or_else(find, Ok)?]).timeout(TIMEOUT);
        Ok(self.daemon_user.iter().fold(config, |config, name| config.daemon_user(name)))
    }
}

fn ttl(text: &str) -> Result<Ttl, String> {
    let ttl = duration::read(text)?;
    if ttl.subsec_nanos() > 0 || ttl > Duration::from_hours(1) {
        return Err(duration::refusal(text, "expected whole seconds, from 0s to 1h"));
    }
    Ok(Ttl::from_duration_lossy(ttl))
}
