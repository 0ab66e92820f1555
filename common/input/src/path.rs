//! The paths of backups. Other backup tools take URLs, which would become local directories here.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Schemes of stores that are refused even without `//`, as restic and rclone write them.
const STORES: [&str; 9] = ["s3", "gs", "gcs", "b2", "azure", "swift", "sftp", "rest", "rclone"];

/// The parser of a backup's path.
#[must_use]
pub fn backup() -> impl TypedValueParser<Value = PathBuf> {
    let refusal = "expected a local path, not a URL; for off-site backups, see distdbctl help \
                   restore. If it is a local path, put ./ before it";
    PathBufValueParser::new().try_map(move |it| if is_url(&it) { Err(refusal) } else { Ok(it) })
}

/// The warning for a path that rclone and scp would take for a remote one. It is a valid file name.
#[must_use]
pub fn warning(path: &Path) -> Option<String> {
    let text = path.to_string_lossy();
    let (before, after) = text.split('/').next()?.split_once(':')?;
    let is_digit = |it: char| it.is_ascii_digit();
    let is_time = before.ends_with(is_digit) && after.starts_with(is_digit);
    (!is_time).then(|| {
        format!(
            "{text:?} is a local path, so nothing is uploaded; for off-site backups, see distdbctl \
             help restore. Put ./ before it to avoid this warning"
        )
    })
}

fn is_url(path: &Path) -> bool {
    let text = path.to_string_lossy().to_ascii_lowercase();
    let Some((scheme, rest)) = text.trim_start().split_once(':') else { return false };
    // RFC 3986 §3.1. Some programs reduce the two slashes to one.
    let is_scheme = scheme.starts_with(|it: char| it.is_ascii_alphabetic())
        && scheme.chars().all(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
    is_scheme && rest.starts_with('/') || STORES.contains(&scheme)
}
