//! Validates the paths of backups. Users of other backup tools may pass a URL, which distdb would
//! otherwise treat as a local directory.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// The schemes by which restic and rclone name remote storage, as in `s3:bucket`. A backup path
/// must be local, so these are refused, just like URLs of the form `scheme://host`.
const REMOTE_STORES: [&str; 9] =
    ["s3", "gs", "gcs", "b2", "azure", "swift", "sftp", "rest", "rclone"];

const REFUSAL: &str = "expected a local path, not a URL or HOST:PATH; for off-site backups, see \
                       distdbctl help restore. If it is a local path, put ./ before it";

/// Returns the clap parser for the path of a new backup, which refuses URLs and remote paths.
#[must_use]
pub fn backup() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new()
        .try_map(|path| if is_url(&path) || is_remote(&path) { Err(REFUSAL) } else { Ok(path) })
}

/// Returns the clap parser for the path of a backup to read, which refuses URLs. A path such as
/// `host:file` does no harm here: it names a local file, or the read fails.
#[must_use]
pub fn backup_to_read() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| if is_url(&path) { Err(REFUSAL) } else { Ok(path) })
}

/// Whether `path` looks like a remote path of rclone or scp, such as `host:file`. A colon between
/// digits is part of a time, as in `backup-12:30`.
fn is_remote(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_digit = |c: char| c.is_ascii_digit();
    let parts = text.split('/').next().and_then(|first| first.split_once(':'));
    parts
        .is_some_and(|(before, after)| !(before.ends_with(is_digit) && after.starts_with(is_digit)))
}

fn is_url(path: &Path) -> bool {
    let text = path.to_string_lossy().to_ascii_lowercase();
    let Some((scheme, rest)) = text.trim_start().split_once(':') else { return false };
    // The syntax of a scheme is from RFC 3986 §3.1. One slash after it is enough, because some
    // programs collapse the two slashes of a URL.
    let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
    is_scheme && rest.starts_with('/') || REMOTE_STORES.contains(&scheme)
}
