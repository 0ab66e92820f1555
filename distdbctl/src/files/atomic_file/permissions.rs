//! The permissions of a file: its owner, mode, ACL and other extended attributes.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr, listxattr};
use rustix::io::Errno;

const ACL: &[u8] = b"system.posix_acl_access";

/// Extended attributes that are tied to a file's content, and so are not copied. The kernel also
/// drops or recomputes them when a file is written.
const CONTENT_ATTRIBUTES: [&[u8]; 3] = [b"security.capability", b"security.ima", b"security.evm"];

/// Linux's limit for the value of an attribute, and for the list of names.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;

/// The mode and owner that a file should have. A part that is `None` is left unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FilePermissions {
    pub(crate) mode: Option<u32>,
    pub(crate) owner: FileOwner,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct FileOwner {
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
}

impl FilePermissions {
    /// Whether the file already has this mode and owner.
    pub(crate) fn hold(self, file: &Metadata) -> bool {
        self.mode.is_none_or(|mode| mode == file.mode() & 0o7777)
            && self.owner.uid.is_none_or(|uid| uid == file.uid())
            && self.owner.gid.is_none_or(|gid| gid == file.gid())
    }

    /// Applies the owner and mode to `file`. The owner is set first, because changing it clears the
    /// setuid bit.
    pub(super) fn give(self, file: &File) -> io::Result<()> {
        self.owner.give(file)?;
        self.mode.map_or(Ok(()), |mode| file.set_permissions(Permissions::from_mode(mode)))
    }
}

impl FileOwner {
    pub(super) fn give(self, file: &File) -> io::Result<()> {
        if self == Self::default() { Ok(()) } else { fchown(file, self.uid, self.gid) }
    }
}

/// Copies the extended attributes of `old` to `new`, including the ACL. A failure to copy the ACL
/// is an error. Other attributes are copied if possible, because they may need privileges.
///
/// Call it before copying the mode, or the owning group could briefly get too much access. With an
/// ACL, the mode's group bits are only the ACL's mask; without one, they grant access to that
/// group.
pub(crate) fn copy_attributes(old: &Path, new: &File) -> io::Result<()> {
    let mut names = vec![0; ATTRIBUTE_BYTES_MAX];
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = match listxattr(old, &mut names[..]) {
        Err(Errno::NOTSUP) => return Ok(()),
        listed => listed?,
    };
    let names = names[..length].split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty() && !CONTENT_ATTRIBUTES.contains(name));
    // Copy the ACL last, because it may remove the permission to write the other attributes.
    let (acls, others): (Vec<_>, Vec<_>) = names.partition(|name| name.starts_with(b"system."));
    let mut copy = |name: &[u8]| {
        let length = getxattr(old, name, &mut value[..])?;
        fsetxattr(new, name, &value[..length], XattrFlags::empty())
    };
    for name in others {
        let _ = copy(name);
    }
    // Remove any ACL that the new file has inherited from the directory's default ACL.
    match fremovexattr(new, ACL) {
        Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(acls.into_iter().try_for_each(copy)?),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::setxattr;

    use super::*;
    use crate::files::atomic_file::AtomicFile;

    #[test]
    fn a_replaced_file_keeps_its_acl_and_gets_none_from_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        let with = directory.path().join("with");
        let without = directory.path().join("without");
        fs::write(&with, "old").unwrap();
        fs::write(&without, "old").unwrap();
        let set = |path: &Path, name, uid| setxattr(path, name, &acl(uid), XattrFlags::empty());
        if set(&with, ACL, 70_001) == Err(Errno::NOTSUP) {
            return; // This file system has no ACLs.
        }
        set(directory.path(), b"system.posix_acl_default", 70_002).unwrap();
        for (path, kept) in [(&with, Some(acl(70_001))), (&without, None)] {
            let mut file = AtomicFile::begin(path).unwrap();
            file.write(b"new").unwrap();
            file.keep_rights(FilePermissions::default(), 0o644).unwrap();
            file.finish().unwrap();
            let mut value = [0; 256];
            let length = getxattr(path, ACL, &mut value[..]).ok();
            assert_eq!(length.map(|length| value[..length].to_vec()), kept);
        }
    }

    /// Encodes the ACL `u::rw,u:UID:r,g::-,m::r,o::-` as the kernel stores it: a version, followed
    /// by the tag, permissions and id of each entry.
    fn acl(uid: u32) -> Vec<u8> {
        let none = u32::MAX;
        let entries = [(1, 6, none), (2, 4, uid), (4, 0, none), (16, 4, none), (32, 0, none)];
        let words = entries.into_iter().flat_map(|(tag, allowed, id)| [tag | allowed << 16, id]);
        [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
    }
}
