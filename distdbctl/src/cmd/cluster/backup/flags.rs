//! The flags of `backup`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args as ClapArgs, Subcommand};
use distdb_input::{duration, path};
use distdb_store::backup::directory::Keep;

use crate::cmd::ranges::RangeFlags;
use crate::error::CliError;
use crate::flags::FreshnessFlags;
use crate::operands::flags::RevisionOrTime;

#[derive(Debug, ClapArgs)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) look: Option<BackupCommand>,
    /// Where to write it; default, or '-': stdout
    #[arg(value_parser = path::backup())]
    pub(crate) file: Option<PathBuf>,
    /// Keep running, and add all changes to this directory
    #[arg(long, value_name = "DIR", conflicts_with = "file", value_parser = path::backup())]
    pub(crate) follow: Option<PathBuf>,
    /// With --follow: the retention policy; keep one state per STEP until it is AGE old
    #[arg(long, value_name = "AGE:STEP,...", default_value = "24h:1h,30d:1d", requires = "follow", value_parser = keep)]
    pub(crate) keep: Keep,
    /// Omit the history
    #[arg(long)]
    pub(crate) no_history: bool,
    /// Include this lock in a backup of version 0.1, which cannot list its locks; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "follow")]
    pub(crate) lock: Vec<OsString>,
    #[command(flatten)]
    pub(crate) freshness: FreshnessFlags,
}

/// Words that look like subcommands of `backup`, but are not.
pub(crate) const BACKUP_VERBS: &str = "list ls status restore save create now start help";

/// Refuses a FILE such as `list` or `restore`, by which the user probably meant a subcommand.
pub(super) fn refuse_verb(file: &Path) -> Result<(), CliError> {
    let Some(verb) = BACKUP_VERBS.split(' ').find(|verb| file.as_os_str() == *verb) else {
        return Ok(());
    };
    let help = if verb == "restore" { "help restore" } else { "backup -h" };
    Err(CliError::usage(format!("backup has no command {verb}"))
        .with_hint(format!("see distdbctl {help}; for a file of that name, write ./{verb}")))
}

/// Parses `--keep`. A number without a unit is refused: it would count as seconds, and backups
/// would be deleted far too early.
fn keep(text: &str) -> Result<Keep, String> {
    let plain = |part: &str| {
        if part.trim().parse::<f64>().is_ok() {
            return Err(format!("{part} needs a unit, as in 24h:1h,30d:1d"));
        }
        Ok(format!("{}ms", duration::read(part)?.as_millis()))
    };
    let span =
        |span: &str| Ok(span.split(':').map(plain).collect::<Result<Vec<_>, _>>()?.join(":"));
    let spans = text.split(',').map(span).collect::<Result<Vec<_>, String>>()?;
    Ok(spans.join(",").parse::<Keep>()?)
}

// The subcommands that read an existing backup. A doc comment would replace the help of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Describe a backup, or list the times that a directory can restore; exit 7 if it is damaged
    Show {
        /// A file, a directory of --follow, or '-' for stdin
        #[arg(value_parser = path::backup_to_read())]
        path: PathBuf,
        /// List time spans and gaps, as on a terminal, instead of the full backups
        #[arg(long)]
        spans: bool,
    },
    /// Print the keys of a backup as export does; it needs no daemon
    Export {
        /// A file, a directory of --follow, or '-' for stdin
        #[arg(value_parser = path::backup_to_read())]
        path: PathBuf,
        /// A time or a revision; default: the end of the backup
        #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = RevisionOrTime::read)]
        at: Option<RevisionOrTime>,
        /// Only keys with this prefix
        #[arg(long)]
        prefix: Option<OsString>,
        #[command(flatten)]
        bounds: RangeFlags,
    },
    /// Restore a backup in memory, and check its hash; exit 7 if it is damaged
    Verify {
        /// A file, a directory of --follow, or '-' for stdin
        #[arg(value_parser = path::backup_to_read())]
        path: PathBuf,
    },
}
