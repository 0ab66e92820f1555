//! The flags with which `migrate` reaches etcd, which are those of etcdctl, and the choice of the
//! member to read from.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::builder::BoolishValueParser;
use distdb_input::duration;
use tokio::time::timeout;

use crate::client::{Client, EtcdCallError, SILENCE_MAX, TlsFiles, TlsSettings};
use crate::proto::{StatusRequest, StatusResponse};

#[derive(Debug, clap::Args)]
pub(super) struct EndpointArgs {
    /// The URL of an etcd member; with a comma-separated list, the first working one is used
    #[arg(long, value_name = "URL", env = "ETCDCTL_ENDPOINTS", visible_alias = "endpoints")]
    #[arg(required_unless_present = "discovery_srv", value_delimiter = ',')]
    from: Vec<String>,
    /// The CA of etcd's certificate; default: the system's CAs
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT", alias = "ca")]
    cacert: Option<PathBuf>,
    /// The client certificate
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires = "key")]
    cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// Accept any certificate from etcd
    #[arg(long, value_name = "BOOL", env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    insecure_skip_tls_verify: Option<bool>,
    /// With 'false', an address without a scheme means https
    #[arg(long, value_name = "BOOL", env = "ETCDCTL_INSECURE_TRANSPORT")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    insecure_transport: Option<bool>,
    /// How long to wait for a member's first answer
    #[arg(long, value_name = "DURATION", env = "ETCDCTL_DIAL_TIMEOUT")]
    #[arg(default_value = "30s", value_parser = duration::read)]
    dial_timeout: Duration,
    /// How long etcd may be silent afterwards; at least 30s
    #[arg(long, value_name = "DURATION", env = "ETCDCTL_COMMAND_TIMEOUT")]
    #[arg(default_value = "30s", value_parser = duration::read)]
    command_timeout: Duration,
    /// Without effect: the connection is never idle
    #[arg(long = "keepalive-time", alias = "keepalive-timeout", hide = true)]
    _keepalive: Vec<String>,
    #[arg(long, short, env = "ETCDCTL_DISCOVERY_SRV", hide = true)]
    discovery_srv: Option<String>,
}

impl EndpointArgs {
    pub(super) fn check(&self) -> Result<()> {
        let Some(domain) = &self.discovery_srv else { return Ok(()) };
        ensure!(
            !self.from.is_empty(),
            "SRV records are not looked up; give --from a client URL from 'etcdctl \
             --discovery-srv {domain} member list'"
        );
        Ok(())
    }

    /// Connects to the first endpoint that can serve reads. Returns its URL and the client.
    pub(super) async fn connect(&self) -> Result<(&str, Client)> {
        let mut failures = Vec::new();
        for url in &self.from {
            let late = |_| Err(anyhow!("no answer within --dial-timeout"));
            match timeout(self.dial_timeout, self.try_member(url)).await.unwrap_or_else(late) {
                Ok(client) => return Ok((url, client)),
                Err(error) => failures.push(format!("can't connect to {url}: {error:#}")),
            }
        }
        if ["HTTPS_PROXY", "https_proxy"].iter().any(|name| std::env::var_os(name).is_some()) {
            failures.push("HTTPS_PROXY is not used, so run this where etcd is reachable".into());
        }
        bail!(failures.join("; "))
    }

    async fn try_member(&self, url: &str) -> Result<Client> {
        let identity = self.cert.clone().zip(self.key.clone());
        let security = TlsSettings {
            files: TlsFiles { authority: self.cacert.clone(), identity },
            is_default: self.insecure_transport == Some(false),
            skips_verification: self.insecure_skip_tls_verify == Some(true),
        };
        let client = Client::dial(url, &security, self.command_timeout.max(SILENCE_MAX)).await?;
        let status: StatusResponse =
            match client.unary("Maintenance/Status", &StatusRequest {}).await {
                // Accept a member that refuses the Status call, because the call may need a login.
                Err(error) if error.is::<EtcdCallError>() => return Ok(client),
                answer => {
                    answer.context("is it etcd's client port, and does it need https or --cert?")?
                }
            };
        ensure!(!status.is_learner, "it is a learner");
        // Skip an etcd member without a leader, unless it is the last one to try: its election may
        // still finish before our reads time out.
        let is_last = self.from.last().is_some_and(|last| last == url);
        ensure!(status.leader != 0 || is_last, "it has no leader");
        Ok(client)
    }
}
