//! The flags of the gateway, `distdb-etcd`, and their validation.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Parser;
use distdb_client::Config;
use distdb_client::raw::discovery;
use distdb_input::address::{self, UnresolvedHost};
use distdb_input::variables::Variables;
use distdb_input::{duration, flags};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::transaction::PLAIN_STEPS_MAX;
use distdb_protocol::ops::urls::{URL_BYTES_MAX, URLS_MAX};
use distdb_service::logging::level;
use hyper::Uri;

use crate::logging::LogFormat;
use crate::tls::TlsFileSet;

/// The value of `--advertise` that leaves the member's client URLs as they are.
pub(crate) const NO_URL: &str = "none";

const AFTER_LONG_HELP: &str = "\
'distdb-etcd migrate --from URL FILE' writes a distdb backup of a running etcd.
'distdb-etcd passwd USER' sets the password of an etcd user, without a login.

Clients act as the user who runs the gateway. Restrict that user with 'distdbctl access'.

The port is open only while the daemon is serving, so that clients fail over to another member.

Limits: a key has up to 16 KiB, a message 2 MiB (as JSON 4 MiB), a write 1.5 MiB. A transaction \
has up to 7 levels, and --max-txn-ops operations in a branch. There are up to 16,384 connections \
and 16,384 calls at a time.

Exit codes: 0 stopped on request; 71 the system is not ready yet, try again; 78 the configuration \
is wrong.";

/// Serves etcd's v3 API, as gRPC and as JSON, from a node of distdb
#[derive(Debug, Clone, Parser)]
#[command(name = "distdb-etcd", version, max_term_width = 100, after_long_help = AFTER_LONG_HELP)]
#[command(override_usage = "distdb-etcd [OPTIONS]\n       distdb-etcd migrate --from <URL> <FILE>")]
#[non_exhaustive]
pub struct Args {
    /// The daemon's control socket; by default the only one in the runtime directory
    #[arg(long, env = "DISTDB_SOCKET", value_name = "PATH")]
    pub socket: Option<PathBuf>,

    /// The node's name, instead of --socket
    #[arg(long, env = "DISTDB_NODE", value_name = "NAME")]
    pub node: Option<NodeName>,

    /// The address to listen on for clients. A non-loopback address needs --cert, --key and
    /// --client-ca, or --insecure
    #[arg(long, env = "DISTDB_ETCD_LISTEN", value_name = "HOST:PORT")]
    #[arg(default_value = "127.0.0.1:2379", value_parser = address::read)]
    pub listen: SocketAddr,

    /// The host of --listen, if it is a name. A certificate may be valid only for that.
    #[arg(skip)]
    pub(crate) listen_name: Option<String>,

    /// Where clients reach this gateway, for the list of members; by default it follows from
    /// --listen. Separate several URLs with commas. If a node has several gateways, give all but
    /// one 'none'
    #[arg(long, env = "DISTDB_ETCD_ADVERTISE", value_name = "URL")]
    #[arg(value_delimiter = ',', value_parser = url)]
    pub advertise: Vec<String>,

    /// Serve TLS with this certificate chain, in PEM. All TLS files are reloaded when they change
    #[arg(long, env = "DISTDB_ETCD_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,

    /// The private key of --cert, in PEM
    #[arg(long, env = "DISTDB_ETCD_KEY", value_name = "FILE")]
    pub key: Option<PathBuf>,

    /// Accept only clients with a certificate from one of these authorities, in PEM
    #[arg(long, env = "DISTDB_ETCD_CLIENT_CA", value_name = "FILE")]
    pub client_ca: Option<PathBuf>,

    /// Refuse the client certificates in this revocation list, in PEM or DER
    #[arg(long, env = "DISTDB_ETCD_CLIENT_CRL", value_name = "FILE", alias = "client-crl-file")]
    pub client_crl: Option<PathBuf>,

    /// Serve without client certificates, and on loopback also without etcd's authentication:
    /// anyone who reaches the port has access
    #[arg(long, env = "DISTDB_ETCD_INSECURE", value_parser = switch)]
    pub insecure: bool,

    /// Also serve /metrics, /health, /readyz and /livez here, without TLS, even while the daemon is
    /// down; only on 127.0.0.1, unless an IP address is given
    #[arg(long, env = "DISTDB_ETCD_METRICS", value_name = "[IP:]PORT")]
    #[arg(value_parser = address::local)]
    pub metrics: Option<SocketAddr>,

    /// How long the token of a login stays valid without being used
    #[arg(long, env = "DISTDB_ETCD_AUTH_TOKEN_TTL", value_name = "DURATION")]
    #[arg(default_value = "5m", value_parser = token_ttl)]
    pub auth_token_ttl: Duration,

    /// The interval of progress notifications on an idle watch with progress_notify
    #[arg(long, env = "DISTDB_ETCD_PROGRESS_INTERVAL", value_name = "DURATION")]
    #[arg(default_value = "5s", value_parser = interval)]
    pub progress_interval: Duration,

    /// The maximum number of watches, waiting locks and observed elections; by default 131,072
    #[arg(long, env = "DISTDB_ETCD_MAX_WATCHES", value_name = "N")]
    pub max_watches: Option<NonZeroUsize>,

    /// The maximum number of operations in a branch of a transaction, up to 20,000. One with more
    /// than 512 in all may have no ranges, prev_kv or ignore_value
    #[arg(long, env = "DISTDB_ETCD_MAX_TXN_OPS", value_name = "N")]
    #[arg(default_value = "128", value_parser = txn_ops)]
    pub max_txn_ops: usize,

    /// Where the nodes' sockets are, as for distdbctl
    #[arg(long, env = "DISTDB_RUNTIME_DIR", value_name = "DIR", hide_short_help = true)]
    pub runtime_dir: Option<PathBuf>,

    /// Trust a daemon that runs as this user, as for distdbctl
    #[arg(long, env = "DISTDB_DAEMON_USER", value_name = "USER", hide_short_help = true)]
    pub daemon_user: Option<String>,

    /// The format of logs, on standard error
    #[arg(long, env = "DISTDB_LOG", value_enum, default_value_t = LogFormat::Text)]
    pub log: LogFormat,

    /// The log level
    #[arg(long, env = "DISTDB_LOG_LEVEL", value_name = "LEVEL")]
    #[arg(default_value = "info", value_parser = level)]
    pub log_level: tracing::Level,
}

/// The result of parsing the gateway's command line and environment variables.
#[derive(Debug)]
#[non_exhaustive]
pub struct ParsedGatewayArgs {
    pub args: Result<Args, clap::Error>,
    /// Warnings about settings that are probably mistakes.
    pub warnings: Vec<String>,
    pub variables: Variables,
    /// Whether `args` failed because a host name could not be resolved. A later start may succeed.
    pub is_unresolved: bool,
}

/// Parses the gateway's command line. A flag that is missing there is read from its environment
/// variable.
pub fn read(words: &[OsString]) -> ParsedGatewayArgs {
    let (args, warnings, variables) = flags::read::<Args>(words, |args, matches| {
        args.socket.take_if(|_| flags::is_socket_overridden(matches));
        let listen = matches.get_raw("listen").and_then(|mut values| values.next()?.to_str());
        args.listen_name = listen.and_then(host_name).map(str::to_owned);
    });
    let is_unresolved = args.as_ref().is_err_and(UnresolvedHost::has_caused);
    ParsedGatewayArgs { args, warnings, variables, is_unresolved }
}

impl Args {
    /// Checks the rules that involve more than one flag.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(self.cert.is_some() == self.key.is_some(), "--cert and --key need each other");
        ensure!(
            self.cert.is_some() || self.client_ca.is_none(),
            "--client-ca needs --cert and --key"
        );
        ensure!(
            self.client_ca.is_some() || self.client_crl.is_none(),
            "--client-crl needs --client-ca"
        );
        ensure!(
            self.insecure || !self.is_exposed(),
            "--listen {} is not on loopback, and would accept unauthenticated clients; add --cert, \
             --key and --client-ca, or --insecure",
            self.listen
        );
        ensure!(self.advertise.len() <= URLS_MAX, "--advertise takes at most {URLS_MAX} URLs");
        let is_shared =
            |metrics: SocketAddr| metrics.port() != 0 && metrics.port() == self.listen.port();
        ensure!(
            !self.metrics.is_some_and(is_shared),
            "--listen and --metrics have the same port; give --metrics another, such as 2381"
        );
        Ok(())
    }

    /// Whether clients on other machines can connect without a certificate.
    pub(crate) fn is_exposed(&self) -> bool {
        self.client_ca.is_none() && !self.listen.ip().to_canonical().is_loopback()
    }

    pub(crate) fn tls_files(&self) -> Option<TlsFileSet> {
        let (cert, key) = self.cert.clone().zip(self.key.clone())?;
        Some(TlsFileSet {
            cert,
            key,
            client_ca: self.client_ca.clone(),
            client_crl: self.client_crl.clone(),
        })
    }

    /// The settings for connecting to the daemon.
    pub(crate) fn config(&self) -> anyhow::Result<Config> {
        let find = || discovery::socket_of(self.node.as_ref(), self.runtime_dir.clone());
        let config = Config::new([self.socket.clone().map_or_else(find, Ok)?]);
        Ok(self.daemon_user.iter().fold(config, |config, name| config.daemon_user(name)))
    }
}

fn host_name(address: &str) -> Option<&str> {
    let (host, _) = address.trim().rsplit_once(':')?;
    Some(host).filter(|host| !host.contains(':') && host.contains(char::is_alphabetic))
}

fn url(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/');
    let is_plain = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.port().is_some()
            && uri.path_and_query().is_none_or(|rest| rest.as_str() == "/")
    };
    if text == NO_URL || text.len() <= URL_BYTES_MAX && text.parse().is_ok_and(is_plain) {
        return Ok(text.to_owned());
    }
    Err("expected a URL with a port, such as https://10.0.0.1:2379".to_owned())
}

fn interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_mins(10);
    let read = Some(duration::read(text)?).filter(|time| allowed.contains(time));
    read.ok_or_else(|| duration::refusal(text, "expected a duration from 100ms to 10m"))
}

fn switch(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("expected 1 or 0, true or false, yes or no, on or off".to_owned()),
    }
}

fn txn_ops(text: &str) -> Result<usize, String> {
    let read = text.trim().parse().ok().filter(|count| (1..=PLAIN_STEPS_MAX).contains(count));
    read.ok_or(format!(
        "expected a number from 1 to {PLAIN_STEPS_MAX}, the most that distdbd takes"
    ))
}

fn token_ttl(text: &str) -> Result<Duration, String> {
    let read = Some(duration::read(text)?).filter(|ttl| ttl.as_secs() > 0);
    read.ok_or_else(|| duration::refusal(text, "expected at least 1s"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_loopback_it_takes_client_certificates_or_the_word_insecure() {
        for (flags, is_allowed) in [
            ("--listen 127.0.0.2:1", true),
            ("--listen [::1]:1", true),
            ("--listen 0.0.0.0:1", false),
            ("--listen [::]:1", false),
            ("--listen 192.0.2.1:1 --cert c --key k", false),
            ("--listen 192.0.2.1:1 --client-ca a", false),
            ("--listen 192.0.2.1:1 --cert c --key k --client-ca a", true),
            ("--listen 192.0.2.1:1 --insecure", true),
        ] {
            let args = Args::parse_from(["distdb-etcd"].into_iter().chain(flags.split(' ')));
            assert_eq!(args.check().is_ok(), is_allowed, "{flags}");
        }
    }

    #[test]
    fn an_advertised_url_has_a_scheme_and_a_port_and_no_path() {
        assert_eq!(url("https://[::1]:2379/").as_deref(), Ok("https://[::1]:2379"));
        for wrong in ["db:2379", "http://db", "unix://db:1", "http://db:2379/v3"] {
            assert!(url(wrong).is_err(), "{wrong}");
        }
    }
}
