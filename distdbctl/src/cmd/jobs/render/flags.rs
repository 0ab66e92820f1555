//! The flags of `render`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args as ClapArgs;
use nix::unistd::{Group, Uid, User};

use crate::files::atomic_file::permissions::{FileOwner, FilePermissions};
use crate::flags::arguments::{delay, duration};
use crate::flags::job_flags::{FirstReadFlags, shell_line};

#[derive(Debug, ClapArgs)]
pub(crate) struct RenderArgs {
    /// The file with the template
    pub(crate) template: PathBuf,
    /// The file to write; '-' for stdout
    pub(crate) file: PathBuf,
    /// The template is in Jinja, with conditions, defaults and JSON
    #[arg(long)]
    pub(crate) jinja: bool,
    /// A shell command that must accept the new file, $DISTDB_FILE, before it replaces the old one
    #[arg(long, value_name = "CMD", value_parser = shell_line)]
    pub(crate) check: Option<String>,
    /// A shell command to run after the file has changed
    #[arg(long, value_name = "CMD", value_parser = shell_line)]
    pub(crate) reload: Option<String>,
    /// Stop a check or a reload that runs for this long; it counts as failed; default: no limit,
    /// but a check is stopped after 30s once newer content is waiting
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) command_timeout: Option<Duration>,
    /// The permissions of the file, such as 640; default: those that it has, or 600
    #[arg(long, value_name = "OCTAL", value_parser = mode)]
    pub(crate) mode: Option<u32>,
    /// The owner of the file, as for chown
    #[arg(long, value_name = "USER[:GROUP]", value_parser = owner)]
    pub(crate) owner: Option<FileOwner>,
    /// Write the file and exit; exit 1 if a key is missing
    #[arg(long)]
    pub(crate) once: bool,
    /// Wait until no key has changed for this long, but at most ten times as long
    #[arg(long, value_name = "DURATION", default_value = "300ms", value_parser = delay)]
    pub(crate) settle: Duration,
    #[command(flatten)]
    pub(crate) first_read: FirstReadFlags,
}

impl RenderArgs {
    pub(super) fn rights(&self) -> FilePermissions {
        FilePermissions { mode: self.mode, owner: self.owner.unwrap_or_default() }
    }
}

fn mode(text: &str) -> Result<u32, String> {
    // Refuse a leading `+`, which `from_str_radix` accepts: to chmod, it means adding permissions.
    let mode = u32::from_str_radix(text, 8).ok().filter(|_| !text.starts_with('+'));
    mode.filter(|mode| *mode <= 0o7777).ok_or("expected an octal mode, such as 640".to_owned())
}

/// Parses `--owner`: `USER`, `USER:GROUP`, `:GROUP`, or `USER:` for the user's login group. Users
/// and groups are names or numeric ids.
fn owner(text: &str) -> Result<FileOwner, String> {
    let (user, group) =
        text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
    let uid = (!user.is_empty()).then(|| {
        let named = User::from_name(user).ok().flatten().map(|user| user.uid.as_raw());
        named.or(number(user)).ok_or(format!("there is no user {user}"))
    });
    let uid = uid.transpose()?;
    let gid = match (uid, group) {
        (None, None | Some("")) => return Err("expected USER, USER:GROUP or :GROUP".to_owned()),
        (Some(_), None) => None,
        (Some(uid), Some("")) => {
            let known = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            Some(known.ok_or(format!("user {user} has no login group"))?.gid.as_raw())
        }
        (_, Some(group)) => {
            let named = Group::from_name(group).ok().flatten().map(|group| group.gid.as_raw());
            Some(named.or(number(group)).ok_or(format!("there is no group {group}"))?)
        }
    };
    Ok(FileOwner { uid, gid })
}

/// Parses a numeric user or group id. `u32::MAX` is refused, because chown(2) takes it as "no
/// change".
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|number| *number != u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_read_as_chown_does() {
        let read = |text| owner(text).ok().map(|owner| (owner.uid, owner.gid));
        assert_eq!(read("root"), Some((Some(0), None)));
        assert_eq!(read("root:"), Some((Some(0), Some(0))));
        assert_eq!(read("70001:root"), Some((Some(70_001), Some(0))));
        assert_eq!(read(":70100"), Some((None, Some(70_100))));
        for wrong in ["", ":", "no such user", "root:no such group", "4294967295"] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_mode_is_octal() {
        assert_eq!((mode("640"), mode("02750")), (Ok(0o640), Ok(0o2750)));
        for wrong in ["", "u+r", "+4", "680", "10000"] {
            assert!(mode(wrong).is_err(), "{wrong}");
        }
    }
}
