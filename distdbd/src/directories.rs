//! Finds, creates and locks a node's data directory and the directory of its socket.

use std::env;
use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown,
};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::libc::O_NOFOLLOW;
use nix::unistd::{AccessFlags, eaccess};

use crate::args::DaemonArgs;

/// Whether `uid` is root or the daemon's own user.
pub(crate) fn is_privileged(uid: u32) -> bool {
    uid == 0 || uid == nix::unistd::geteuid().as_raw()
}

/// Returns the directory with the sockets of this machine's nodes (`RUNTIME` in the manual).
pub(crate) fn runtime_dir(args: &DaemonArgs) -> anyhow::Result<PathBuf> {
    if let Some(dir) = &args.runtime_dir {
        return Ok(dir.clone());
    }
    if nix::unistd::geteuid().is_root() {
        return Ok(PathBuf::from("/run/distdb"));
    }
    let base = env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty());
    let base = base.context("neither --runtime-dir nor XDG_RUNTIME_DIR is set")?;
    Ok(Path::new(&base).join("distdb"))
}

/// Returns this node's data directory: `--data-dir`, or else a default that ends in the node's
/// name.
pub(crate) fn data_dir(args: &DaemonArgs) -> anyhow::Result<PathBuf> {
    if let Some(dir) = &args.data_dir {
        return Ok(dir.clone());
    }
    let set = |name| env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let base = if let Some(base) = set("DISTDB_DATA_DIR") {
        base
    } else if nix::unistd::geteuid().is_root() {
        PathBuf::from("/var/lib/distdb")
    } else if let Some(state) = set("XDG_STATE_HOME") {
        state.join("distdb")
    } else {
        let home = set("HOME").context("none of --data-dir, XDG_STATE_HOME and HOME is set")?;
        home.join(".local/state/distdb")
    };
    Ok(base.join(args.node.as_str()))
}

/// Says so if `DISTDB_DATA_DIR` is ignored, because `--data-dir` names a different directory. This
/// is easy to miss under systemd, whose unit always passes the flag.
pub(crate) fn overridden_data_dir(args: &DaemonArgs) -> Option<String> {
    let ignored = overridden("DISTDB_DATA_DIR", args.data_dir.as_ref()?, args.node.as_str())?;
    Some(format!("{ignored}; to keep the data on another disk, see 'distdbctl help storage'"))
}

/// Whether `--data-dir` has several parts and ends in the node's name, as in the systemd unit.
pub(crate) fn is_as_in_unit(args: &DaemonArgs) -> bool {
    let is_named = |name: &std::ffi::OsStr| name.to_string_lossy().ends_with(args.node.as_str());
    let parts = args.data_dir.iter().flatten();
    parts.skip(1).last().is_some_and(is_named)
}

/// Like [`overridden_data_dir`], for `DISTDB_RUNTIME_DIR` and `--runtime-dir`.
pub(crate) fn overridden_runtime_dir(args: &DaemonArgs) -> Option<String> {
    overridden("DISTDB_RUNTIME_DIR", args.runtime_dir.as_ref()?, "")
}

fn overridden(variable: &str, used: &Path, subdirectory: &str) -> Option<String> {
    let named = PathBuf::from(env::var_os(variable).filter(|dir| !dir.is_empty())?);
    let flag = variable.replace("DISTDB_", "--").replace('_', "-").to_lowercase();
    let is_used = |path: &Path| resolved(path) == resolved(used);
    (!is_used(&named) && !is_used(&named.join(subdirectory))).then(|| {
        format!("{variable}={} is ignored, because {flag} is {}", named.display(), used.display())
    })
}

/// Makes `path` absolute. If the path exists, its symbolic links are resolved, too.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().or_else(|_| std::path::absolute(path)).unwrap_or_else(|_| path.to_owned())
}

/// The name of the file that a daemon locks in each directory that it uses.
pub(crate) const LOCK: &str = "LOCK";

/// The name of the file, next to the control socket, that contains the peer port's address.
pub(crate) const PEER_ADDRESS: &str = "peer.addr";

/// The directory of this node's control socket. It stays locked until this value is dropped.
#[derive(Debug)]
pub(crate) struct SocketDir {
    pub(crate) path: PathBuf,
    lock: File,
    /// The latest metadata of the runtime directory and of `path`, to recreate them with the same
    /// permissions if they are deleted.
    last_metadata: [Metadata; 2],
    peer_address: Option<String>,
}

impl SocketDir {
    /// Creates the directory if necessary, checks its owner, and locks it. A new directory gets
    /// mode 0755, so that every user who may use the socket can reach it.
    pub(crate) fn open(path: PathBuf) -> anyhow::Result<Self> {
        for directory in parent_and_self(&path) {
            // Create the directory before checking its owner. Otherwise another user could create
            // it right after the check.
            create(directory, 0o755)?;
            check_owner(directory)?;
        }
        let lock = take(&path, 0o755)?;
        let [outer, inner] = parent_and_self(&path).map(Path::metadata);
        Ok(Self { path, lock, last_metadata: [outer?, inner?], peer_address: None })
    }

    /// Records the directories' permissions and the content of `peer.addr`, so that
    /// [`Self::restore`] can recreate them.
    pub(crate) fn remember(&mut self) {
        if let [Ok(outer), Ok(inner)] = parent_and_self(&self.path).map(Path::metadata) {
            self.last_metadata = [outer, inner];
        }
        if let Ok(address) = fs::read_to_string(self.path.join(PEER_ADDRESS)) {
            self.peer_address = Some(address);
        }
    }

    /// Recreates the directories, the lock file and `peer.addr` if they were deleted. The
    /// directories get their former permissions. Parents of the runtime directory are not created.
    pub(crate) fn restore(&mut self) -> anyhow::Result<()> {
        for (directory, last_metadata) in
            parent_and_self(&self.path).into_iter().zip(&self.last_metadata)
        {
            if !directory.exists() {
                create_like(directory, last_metadata)
                    .with_context(|| format!("can't create {}", directory.display()))?;
            }
            check_owner(directory)?;
        }
        let held = self.lock.metadata()?;
        if file_id(&self.path.join(LOCK)).ok() != Some((held.dev(), held.ino())) {
            self.lock = take(&self.path, 0o755)?;
        }
        let file = self.path.join(PEER_ADDRESS);
        if let Some(address) = self.peer_address.as_ref().filter(|_| !file.exists()) {
            publish(&file, address).with_context(|| format!("can't write {}", file.display()))?;
        }
        Ok(())
    }

    /// Checks that [`Self::open`] would succeed, without creating or locking anything.
    pub(crate) fn check(path: &Path) -> anyhow::Result<()> {
        match parent_and_self(path)
            .into_iter()
            .filter(|directory| directory.exists())
            .try_for_each(check_owner)
        {
            // A directory belongs to another user. If this check runs as root, only warn, because
            // the daemon itself may run as that user. This is normal for a packaged daemon: it has
            // its own user, but the check needs root to read the settings.
            Err(error) if nix::unistd::geteuid().is_root() => {
                tracing::warn!("this is an error only if the daemon is started as root: {error:#}");
            }
            checked => checked?,
        }
        check_takeable(path)
    }
}

/// Returns the runtime directory and the node's directory `path` inside it.
fn parent_and_self(path: &Path) -> [&Path; 2] {
    [path.parent().unwrap_or(path), path]
}

/// Returns the device and inode numbers of `path`, without following a symbolic link.
pub(crate) fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    path.symlink_metadata().map(|found| (found.dev(), found.ino()))
}

/// Creates `directory` with the mode and, if permitted, the group of `former`.
fn create_like(directory: &Path, former: &Metadata) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(directory)?;
    let mut mode = former.mode();
    if lchown(directory, None, Some(former.gid())).is_err() {
        // The directory could not be given its former group. Its actual group must not inherit that
        // group's permissions, so copy the permission bits of "others" to the group bits.
        mode = (mode & !0o070) | ((mode & 0o007) << 3);
    }
    fs::set_permissions(directory, fs::Permissions::from_mode(mode))
}

fn check_owner(directory: &Path) -> anyhow::Result<()> {
    for found in [directory.symlink_metadata()?, directory.metadata()?] {
        ensure!(
            is_privileged(found.uid()),
            "{} belongs to uid {}, who could replace the socket; use a runtime directory of root \
             or of the daemon's user",
            directory.display(),
            found.uid(),
        );
    }
    Ok(())
}

/// Checks that [`take`] could use the directory `path`, without creating or locking anything.
pub(crate) fn check_takeable(path: &Path) -> anyhow::Result<()> {
    let mut existing = path.ancestors().filter(|ancestor| ancestor.symlink_metadata().is_ok());
    let nearest = existing.next().unwrap_or(Path::new("."));
    let failure = || format!("can't use {} as a directory", path.display());
    match check_writable(nearest) {
        // Only warn: systemd may create the directory before it starts the daemon.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && nearest != path => {
            tracing::warn!(
                "this user can't create {}; it must exist before the daemon starts",
                path.display()
            );
        }
        checked => checked.with_context(|| nearest.display().to_string()).with_context(failure)?,
    }
    check_lock_file(&path.join(LOCK))
}

/// Checks that `directory` is a directory in which this process may create files.
pub(crate) fn check_writable(directory: &Path) -> io::Result<()> {
    Ok(eaccess(&directory.join("."), AccessFlags::W_OK | AccessFlags::X_OK)?)
}

fn check_lock_file(file: &Path) -> anyhow::Result<()> {
    ensure!(!file.is_symlink(), "{} is a symbolic link; remove it", file.display());
    Ok(())
}

/// Replaces the content of `file` with `line`. A link at that path is replaced, not followed.
pub(crate) fn publish(file: &Path, line: &str) -> io::Result<()> {
    // Overwrite a regular file in place, because a full disk may have no space for a new one.
    // Remove anything else first, including a file with other hard links.
    let is_plain = file.symlink_metadata().is_ok_and(|found| found.is_file() && found.nlink() == 1);
    if !is_plain {
        let _ = fs::remove_file(file);
    } else if fs::read_to_string(file).is_ok_and(|content| content == line) {
        return Ok(());
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).custom_flags(O_NOFOLLOW);
    options.open(file)?.write_all(line.as_bytes())
}

fn create(path: &Path, mode: u32) -> anyhow::Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(mode).create(path);
    created.with_context(|| format!("can't create the directory {}", path.display()))
}

/// If this process runs as root, hands `file` over to the owner of `directory`, which is the
/// daemon's user. Open the file with `O_NOFOLLOW`, so that a link can't redirect this to another
/// file.
pub(crate) fn give_to_owner(file: &File, directory: &Path) {
    if nix::unistd::geteuid().is_root()
        && let (Ok(found), Ok(owner)) = (file.metadata(), directory.metadata())
        && found.nlink() == 1
        && found.uid() != owner.uid()
        && owner.uid() != 0
    {
        // Ignore errors, because some file systems don't support owners.
        let _ = fchown(file, Some(owner.uid()), Some(owner.gid()));
    }
}

/// The pause before the second and last attempt to lock a directory.
///
/// The first attempt can fail even if no daemon uses the directory. A new node briefly locks the
/// neighbouring data directories, to see whether their daemons are running.
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Creates a directory if it does not exist, and locks it until the returned file is closed.
pub(crate) fn take(path: &Path, mode: u32) -> anyhow::Result<File> {
    let shown = path.display();
    create(path, mode)?;
    let file = path.join(LOCK);
    check_lock_file(&file)?;
    let lock = OpenOptions::new()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(O_NOFOLLOW)
        .open(&file);
    let lock = lock.with_context(|| format!("can't open {}", file.display()))?;
    give_to_owner(&lock, path);
    let locked = lock.try_lock().or_else(|_| {
        thread::sleep(LOCK_RETRY_PAUSE);
        lock.try_lock()
    });
    match locked {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => bail!("{shown} is in use by a running distdbd"),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("can't lock {}", file.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two processes never use the same directory (D6 in `spec/PROPERTIES.md`).
    #[test]
    fn d6_a_directory_in_use_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a/b");
        let held = take(&path, 0o700).expect("nobody's");
        assert!(take(&path, 0o700).is_err());
        drop(held);
        take(&path, 0o700).expect("nobody's again");
    }
}
