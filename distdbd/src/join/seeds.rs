//! Reads a node's seeds: the addresses, the token and the secret with which it joins a cluster.

use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use common::cluster::hello::is_address;
use common::node::files::RECORD;
use distdb_input::text::{self, unquoted};
use distdb_protocol::identity::{NodeId, PublicKey};
use distdb_protocol::invitation::Verifier;
use distdb_protocol::invitation::secret::{self, ClusterSecret};
use distdb_protocol::invitation::token::{Token, TokenError};

use crate::args::{DaemonArgs, address, input_file};
use crate::disk::{agent_dir, settings_record};
use crate::join::exposure::{self, CREDENTIAL_PREFIX};
use crate::join::proof;
use crate::peers::PeerLinkClusterView;

/// The addresses at which a node asks to join, and the token or secret that it presents there.
#[derive(Default)]
pub(crate) struct JoinSeeds {
    pub(crate) token: Option<Token>,
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) addresses: Vec<String>,
    /// The node ids and public keys from `--join ID.KEY@HOST:PORT`. The operator uses that form to
    /// make this node trust members that joined the cluster while it was offline.
    pub(crate) introduced: Vec<(NodeId, String)>,
}

impl JoinSeeds {
    /// Whether this node, if it has no data yet, joins its cluster with the secret from
    /// `--secret-file`. A join token takes precedence over the secret.
    pub(crate) fn joins_by_secret(&self) -> bool {
        self.secret.is_some() && self.token.is_none()
    }

    pub(crate) fn verifier(&self) -> Option<Verifier> {
        self.secret.as_ref().map(|secret| proof::verifier(&secret.0))
    }

    /// Whether this node trusts the public key `key`. It trusts the keys of known members, and keys
    /// that the operator has given with `--join ID.KEY@HOST:PORT`. The latter count only if the id
    /// is not that of a current or former member.
    pub(super) fn trust(
        &self,
        key: PublicKey,
        PeerLinkClusterView { relations, .. }: &PeerLinkClusterView,
    ) -> bool {
        relations.values().any(|relation| relation.has_key(key))
            || self
                .introduced
                .iter()
                .any(|(id, text)| *text == key.to_string() && !relations.contains_key(id))
    }
}

/// Reads `--join`, `--join-file` and `--secret-file` for a node that is not an agent. If the node
/// already has data, most errors in these flags are only logged.
pub(crate) fn for_member(args: &DaemonArgs, data_dir: &Path) -> anyhow::Result<JoinSeeds> {
    ensure!(
        !agent_dir::exists(data_dir),
        "{} belongs to an agent; add --agent, or empty the directory",
        data_dir.display()
    );
    if data_dir.join(RECORD).exists() {
        let seeds = reread_seeds(args, settings_record::has_token(data_dir))?;
        let secret = read_secret(args).inspect_err(|error| tracing::warn!("ignored: {error:#}"));
        let seeds = JoinSeeds { secret: secret.unwrap_or_default(), ..seeds };
        check_private(args, &seeds).unwrap_or_else(|error| tracing::warn!("{error}"));
        return Ok(seeds);
    }
    let secret = read_secret(args)?;
    let joins = !args.join.is_empty() || args.join_file.is_some();
    ensure!(
        !(joins && args.bootstrap),
        "--bootstrap creates a cluster and --join joins one; use only one of them"
    );
    ensure!(
        !(joins && args.restore.is_some()) || secret.is_some() && read_seeds(args)?.token.is_none(),
        "--restore creates a cluster and --join joins one; restore on one node, and let the others \
         join it"
    );
    let seeds = JoinSeeds { secret, ..read_seeds(args)? };
    ensure!(
        !(args.bootstrap && args.initial_members.is_some()),
        "--bootstrap creates a cluster without waiting for --initial-members; use only one of them"
    );
    ensure!(
        !joins || seeds.token.is_some() || secret.is_some(),
        "joining takes a token; an address is not enough. Run distdbctl member invite on a member, \
         and pass what it prints to --join. If the cluster has a secret, add --secret-file instead"
    );
    check_private(args, &seeds)?;
    Ok(seeds)
}

/// Reads `--join` and `--join-file` for a node that has joined, and needs neither. So errors are
/// only logged. But if the node `had_token`, a damaged one is new, and may ask for another cluster.
pub(crate) fn reread_seeds(args: &DaemonArgs, had_token: bool) -> anyhow::Result<JoinSeeds> {
    read_seeds(args).or_else(|error| {
        if had_token && error.is::<TokenError>() {
            return Err(error.context("this node needs no token, so correct or remove the new one"));
        }
        tracing::info!("ignored: {error:#}");
        Ok(JoinSeeds::default())
    })
}

fn read_secret(args: &DaemonArgs) -> anyhow::Result<Option<ClusterSecret>> {
    args.secret_file.as_deref().map(read_secret_file).transpose()
}

pub(super) fn read_secret_file(path: &Path) -> anyhow::Result<ClusterSecret> {
    let name = shown_path("--secret-file", path)?;
    let text =
        input_file::open(path).and_then(|file| text::read_to_string(file, secret::FILE_BYTES_MAX));
    let secret = text.with_context(|| format!("can't read {name}"))?.parse::<ClusterSecret>();
    secret.context(name)
}

/// Returns "FLAG PATH" for use in messages. Fails if a secret or a token was given instead of a
/// path, so that it does not end up in a log.
fn shown_path(flag: &str, path: &Path) -> anyhow::Result<String> {
    let name = format!("{flag} {}", path.display());
    ensure!(!name.contains(secret::PREFIX), "{flag} takes a path, not the secret itself");
    ensure!(
        !name.contains(CREDENTIAL_PREFIX) || path.exists(),
        "{flag} takes a path, not a token; put the token into a file for --join-file, or use --join"
    );
    Ok(name)
}

/// Fails if all users can read the file from which `seeds` has its secret or its token.
pub(crate) fn check_private(args: &DaemonArgs, seeds: &JoinSeeds) -> anyhow::Result<()> {
    let is_in_flag = args.join.iter().any(|seed| seed.contains(CREDENTIAL_PREFIX));
    let secret_file = args.secret_file.as_ref().filter(|_| seeds.secret.is_some());
    let token_file = args.join_file.as_ref().filter(|_| seeds.token.is_some() && !is_in_flag);
    for (flag, path) in [("--secret-file", secret_file), ("--join-file", token_file)] {
        if let Some(path) = path.filter(|path| exposure::is_public(path)) {
            let path = path.display();
            bail!("all users can read {flag} {path}, and so join the cluster; run chmod o-r on it");
        }
    }
    Ok(())
}

/// The maximum size of `--join-file`: far more than a token and the addresses of all members need.
const JOIN_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Splits the text of `--join` or `--join-file` into words. Drops comments, quotes and a leading
/// `DISTDB_JOIN=`.
fn join_words(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().flat_map(|line| {
        let words = line.split(',').flat_map(str::split_whitespace);
        words.take_while(|word| !word.starts_with('#'))
    });
    let words = lines.map(|word| unquoted(unquoted(word).trim_start_matches("DISTDB_JOIN=")));
    words.filter(|word| !word.is_empty())
}

pub(crate) fn read_seeds(args: &DaemonArgs) -> anyhow::Result<JoinSeeds> {
    let mut text = args.join.join(",");
    if let Some(path) = &args.join_file {
        let name = shown_path("--join-file", path)?;
        let file = input_file::open(path).and_then(|file| text::read(file, JOIN_FILE_BYTES_MAX));
        let file = file.with_context(|| format!("can't read {name}"))?;
        let file = String::from_utf8_lossy(&file);
        text += "\n";
        text += &file;
    }
    let mut seeds = JoinSeeds::default();
    for word in join_words(&text) {
        if let Some((member, address)) = word.split_once('@') {
            let member = serde_json::from_value(serde_json::json!(member.split_once('.')));
            let is_key = |key: &String| key.len() == PublicKey::default().to_string().len();
            let member = member.ok().filter(|(_, key)| is_key(key) && is_address(address));
            let wrong = || format!("--join: {word} is not ID.KEY@HOST:PORT");
            seeds.introduced.push(member.with_context(wrong)?);
            seeds.addresses.push(address.to_owned());
        } else if word.starts_with(secret::PREFIX) {
            bail!("--join: that is a cluster secret; put it into a file, and use --secret-file");
        } else if args.secret_file.is_some() && !word.contains(CREDENTIAL_PREFIX) {
            let seed = address::seed(word).map_err(|why| anyhow!("--join: {word}: {why}"))?;
            seeds.addresses.push(seed);
        } else if is_address(word) || word.contains("://") {
            address::check(word).map_err(|why| anyhow!("--join: {word}: {why}"))?;
            seeds.addresses.push(word.to_owned());
        } else if word.len() < 40 && !word.starts_with("distdb") {
            bail!("--join: {word} is neither a token from distdbctl member invite nor HOST:PORT");
        } else if seeds.token.replace(word.parse().context("--join")?).is_some() {
            bail!("--join and --join-file have several tokens; give only one");
        }
    }
    seeds.addresses.extend(seeds.token.iter().flat_map(|token| token.addresses.clone()));
    Ok(seeds)
}
