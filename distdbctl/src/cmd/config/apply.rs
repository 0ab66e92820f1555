//! `apply`: stores a [`file`](mod@file) or a [`directory`] as keys with a prefix.

mod directory;
mod file;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use distdb_protocol::client::prefix::{is_accidental, lacks_separator};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::permission::Permission;
use distdb_protocol::ops::span::Span;

use crate::cmd::prefix_update::{self, PrefixSnapshot, ValueWithLease};
use crate::connect::client::CliNodeClient;
use crate::connect::omissions;
use crate::error::CliError;
use crate::error::exit::CliExitCode;
use crate::flags::GlobalFlags;
use crate::formats::file_format::ConfigFileFormat;
use crate::operands::RequiredPrefix;
use crate::output::CliOutputStreams;

/// The size limit for the file or directory that `apply` reads, all of which is held in memory. It
/// is four times what one transaction can change.
const SOURCE_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Debug, ClapArgs)]
pub(crate) struct ApplyArgs {
    /// A directory, or a YAML, TOML, JSON, .env or .properties file; '-' for stdin
    path: PathBuf,
    #[command(flatten)]
    prefix: RequiredPrefix,
    /// Delete the other keys with this prefix
    #[arg(long)]
    prune: bool,
    /// Only print what would change
    #[arg(long)]
    dry_run: bool,
    /// Drop one final newline of each file in the directory
    #[arg(long)]
    trim: bool,
    /// The format of the file; default: by its name
    #[arg(long, value_enum, value_name = "FORMAT")]
    from: Option<ConfigFileFormat>,
}

impl ApplyArgs {
    pub(crate) fn needs(&self) -> Option<Vec<Permission>> {
        Some(prefix_update::needs(self.prefix.read().ok()?, self.dry_run))
    }
}

pub(crate) fn apply(
    globals: &GlobalFlags,
    args: &ApplyArgs,
    output: &mut CliOutputStreams,
) -> Result<CliExitCode, CliError> {
    let path = &args.path;
    let prefix = args.prefix.read()?;
    // The prefix must end in a separator such as `/`. With the prefix `app`, the setting `port`
    // would become the key `appport`, and `--prune` would delete keys under `apple/`.
    if lacks_separator(&prefix) || prefix.ends_with('*') {
        let hint = if Path::new(&prefix).is_file() && !path.exists() && path != Path::new("-") {
            "the file comes first: apply PATH PREFIX".to_owned()
        } else {
            format!("write --prefix {}/", prefix.trim_end_matches(['*', '/']))
        };
        return Err(CliError::usage("the prefix must end in a separator").with_hint(hint));
    }
    if args.prune && is_accidental(&prefix) {
        let message = format!("with the prefix {prefix:?}, --prune could delete all other keys");
        return Err(CliError::usage(message).with_hint("name a prefix, such as app/"));
    }
    let values = match (path.is_dir(), args.from) {
        (true, None) => directory::read(path, &prefix, args.trim, output)?,
        (true, Some(_)) => return Err(CliError::usage("--from needs a file, not a directory")),
        (false, _) if args.trim && (path.exists() || path.as_os_str() == "-") => {
            return Err(CliError::usage("--trim needs a directory, not a file"));
        }
        (false, format) => file::read(path, format, &prefix)?,
    };
    if values.is_empty() && args.prune {
        let message = format!("{} is empty: it has no keys", path.display());
        let hint = "nothing was pruned; to delete all keys, use distdbctl delete --prefix";
        return Err(Failure::bad_request(message).with_hint(hint).into());
    }
    let client = &mut CliNodeClient::new(globals)?;
    let now = PrefixSnapshot::read(client, &prefix, None)?;
    let omitted = now.omitted.as_ref();
    if args.prune {
        let span = Span::prefix(&prefix);
        omissions::require_whole(client, omitted, &span)?;
        if omissions::has_binary(client, omitted, &span, None)? {
            output.note("binary keys stay as they are; list --binary shows them");
        }
    } else {
        omissions::note_forbidden(omitted, &prefix, output);
    }
    let mut wanted = if args.prune { BTreeMap::new() } else { now.settings.clone() };
    for (key, value) in values {
        let lease = now.settings.get(&key).and_then(|current| current.lease);
        if lease.is_some() {
            output.note(&format!("warning: {key} keeps its lease, and expires with it"));
        }
        wanted.insert(key, ValueWithLease { value, lease });
    }
    now.change_to(&wanted, args.dry_run, client, output)
}

fn check_size(bytes: usize) -> Result<(), CliError> {
    if bytes > SOURCE_BYTES_MAX {
        let message = format!("the source is larger than the limit of {SOURCE_BYTES_MAX} bytes");
        return Err(Failure::new(ErrorCode::TooLarge, message).into());
    }
    Ok(())
}

fn in_file(path: &Path, error: CliError) -> CliError {
    CliError { message: format!("{}: {}", path.display(), error.message), ..error }
}
