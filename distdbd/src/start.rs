//! What a node starts with: its files and its key, or the settings to bootstrap or join a cluster.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use common::cluster::hello::is_address;
use common::identity::{ClusterId, PublicKey};
use common::invitation::secret::{self, Secret};
use common::node::Identity;
use common::node::files::{RECORD, Scanned, Storage};
use common::sizes::SEGMENT_BYTES_MIN;
use common::text::{self, unquoted};

use crate::args::{Args, Fsync, address};
use crate::disk::keyring::Keyring;
use crate::disk::{self, DataDir, in_place, twin_mark};
use crate::peers::join::Seeds;
use crate::process::Failure;

/// What the data directory holds.
pub(crate) struct Start {
    pub(crate) storage: Storage<DataDir>,
    pub(crate) found: Scanned,
    pub(crate) keyring: Keyring,
}

/// Reads `--join`, `--join-file` and `--secret-file`. A node with data starts whatever they say.
pub(crate) fn seeds(args: &Args, data_dir: &Path) -> anyhow::Result<Seeds> {
    ensure!(
        !disk::enrolment::exists(data_dir),
        "{} belongs to an agent; add --agent, or empty the directory",
        data_dir.display()
    );
    if data_dir.join(RECORD).exists() {
        let seeds = read_seeds(args).inspect_err(|error| tracing::info!("ignored: {error:#}"));
        let secret = read_secret(args).inspect_err(|error| tracing::warn!("ignored: {error:#}"));
        return Ok(Seeds { secret: secret.unwrap_or_default(), ..seeds.unwrap_or_default() });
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
    let seeds = Seeds { secret, ..read_seeds(args)? };
    ensure!(
        !(args.bootstrap && args.initial_members.is_some()),
        "--bootstrap creates a cluster without waiting for --initial-members; use only one of them"
    );
    ensure!(
        !joins || seeds.token.is_some() || secret.is_some(),
        "joining takes a token; an address is not enough. Run distdbctl member invite on a member, \
         and pass what it prints to --join. If the cluster has a secret, add --secret-file instead"
    );
    Ok(seeds)
}

fn read_secret(args: &Args) -> anyhow::Result<Option<Secret>> {
    let Some(path) = &args.secret_file else { return Ok(None) };
    let name = format!("--secret-file {}", path.display());
    ensure!(!name.contains(secret::PREFIX), "--secret-file takes a path, not the secret itself");
    let text = File::open(path).and_then(|file| text::read_to_string(file, secret::FILE_BYTES_MAX));
    let text = text.map_err(|error| match error.kind() == ErrorKind::PermissionDenied {
        true => anyhow!("{error}; the daemon's user needs access to the file and its directory"),
        false => anyhow!(error),
    });
    let secret = text.with_context(|| format!("can't read {name}"))?.parse::<Secret>();
    let secret = secret.with_context(|| name.clone())?;
    if path.metadata().is_ok_and(|it| it.is_file() && it.mode() & 0o004 != 0) {
        tracing::warn!("all users can read {name}, and so join the cluster; run chmod o-r on it");
    }
    Ok(Some(secret))
}

/// Far more than a token and the addresses of all members.
const JOIN_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The words of `--join` or its file, without comments, quotes and the name of the variable.
fn join_words(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().flat_map(|line| {
        let words = line.split(',').flat_map(str::split_whitespace);
        words.take_while(|word| !word.starts_with('#'))
    });
    let words = lines.map(|word| unquoted(unquoted(word).trim_start_matches("DISTDB_JOIN=")));
    words.filter(|word| !word.is_empty())
}

pub(crate) fn read_seeds(args: &Args) -> anyhow::Result<Seeds> {
    let mut text = args.join.join(",");
    if let Some(path) = &args.join_file {
        let file = File::open(path).and_then(|file| text::read(file, JOIN_FILE_BYTES_MAX));
        let file = file.with_context(|| format!("can't read --join-file {}", path.display()))?;
        text += "\n";
        text += &String::from_utf8_lossy(&file);
    }
    let mut seeds = Seeds::default();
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
        } else if args.secret_file.is_some() && !word.contains("distdb1_") {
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

/// Checks that a node without data can create a cluster, or join one.
pub(crate) fn check_way_in(args: &Args, seeds: &Seeds) -> Result<(), Failure> {
    if args.bootstrap || seeds.token.is_some() || seeds.secret.is_some() {
        return Ok(());
    }
    let (node, listen) = (&args.node, &args.listen);
    Err(Failure::Configuration(anyhow!(
        "the data directory is empty; create a cluster, or join one with a token from \
         distdbctl member invite:\n  \
         distdbd --node {node} --listen {listen} --bootstrap\n  \
         distdbd --node {node} --listen {listen} --join TOKEN\n\
         With --secret-file, all machines have the same flags; see distdbctl help cluster"
    )))
}

/// Opens the data directory, and reads the node's files.
pub(crate) fn read(args: &Args, path: &Path) -> Result<(Storage<DataDir>, Scanned), Failure> {
    let sync = args.fsync == Fsync::Always;
    let disk = DataDir::open(path.to_owned(), sync, args.moved)?;
    let converted = in_place::convert(path, sync, args.moved);
    let converted = converted.with_context(|| format!("can't rewrite files in {}", path.display()));
    converted.map_err(Failure::at_start)?;
    let segment_bytes = args.segment_size.min((disk.total_bytes() / 32).max(SEGMENT_BYTES_MIN));
    let opened = Storage::scan(disk, &args.node, segment_bytes);
    let (storage, found, warnings) =
        opened.map_err(|error| disk::failure(path, &args.node, error))?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    // A directory that was emptied belongs to a new member.
    if (args.moved || found.identity.is_none()) && twin_mark::exists(path) {
        twin_mark::clear(path)?;
        tracing::warn!("this node is no longer marked as a twin; its twin must never run again");
    }
    Ok((storage, found))
}

/// The same, and decides between resuming, founding and joining.
pub(crate) fn open(args: &Args, path: &Path, seeds: &Seeds) -> Result<Start, Failure> {
    if args.fsync == Fsync::Never {
        tracing::warn!(
            "--fsync never is for tests only: a system crash may lose acknowledged writes and let \
             this node vote twice in a term"
        );
    }
    let (storage, mut found) = read(args, path)?;
    let known = found.identity.as_ref().map(|identity| &identity.broadcast);
    match (known, &seeds.token) {
        (Some(known), Some(token)) if token.cluster != known.cluster => tracing::warn!(
            "--join is ignored: this node belongs to a different cluster than the token. To join, \
             stop it and start it with an empty data directory; its data stays in {}",
            path.display(),
        ),
        (None, _) => check_way_in(args, seeds)?,
        (Some(_), _) => {}
    }
    let own = known.and_then(|it| it.members.iter().find(|member| member.id == it.node));
    let keyring = Keyring::open(path, own.map(|member| member.keys))?;
    if known.is_none() && args.bootstrap {
        let cluster = ClusterId(rand::random());
        let (id, mode) = (keyring.first_id(), args.mode.into());
        found.identity = Some(Identity::bootstrap(id, args.node.clone(), cluster, mode));
    }
    Ok(Start { storage, found, keyring })
}
