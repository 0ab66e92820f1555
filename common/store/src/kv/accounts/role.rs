//! A role: its permissions as they were granted, and the ranges of keys that they add up to.

use bytes::Bytes;
use distdb_protocol::ops::etcd_auth::{AuthRefusal, Binary, EtcdAccess, EtcdPermission};

/// The size limit of a role, which must fit into one snapshot row and into one answer.
const BYTES_MAX: usize = 1024 * 1024;

/// The estimated overhead of one permission, in bytes, for computing a role's size. The lengths of
/// the permission's key and range end are added to it.
const PERMISSION_BYTES: usize = 128;

/// A role's permissions, and the merged key ranges that they make readable and writable.
///
/// Invariant: all three lists are sorted by start key, and merged ranges neither overlap nor touch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EtcdRole {
    permissions: Vec<EtcdPermission>,
    readable: Vec<(Bytes, PermissionRangeEnd)>,
    writable: Vec<(Bytes, PermissionRangeEnd)>,
}

/// The exclusive end of a range of keys that a permission covers.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PermissionRangeEnd {
    Before(Bytes),
    Endless,
}

impl EtcdRole {
    pub(super) fn new(mut permissions: Vec<EtcdPermission>) -> Self {
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        let all_but =
            |access| merged(permissions.iter().filter(|permission| permission.access != access));
        let readable = all_but(EtcdAccess::Write);
        let writable = all_but(EtcdAccess::Read);
        Self { permissions, readable, writable }
    }

    pub(super) fn permissions(&self) -> Vec<EtcdPermission> {
        self.permissions.clone()
    }

    /// Returns a copy of the role with `permission` added, replacing any for the same range.
    pub(super) fn with(&self, permission: &EtcdPermission) -> Result<Self, AuthRefusal> {
        let mut all = self.permissions();
        match self.position(&permission.key, &permission.range_end) {
            Some(at) => all[at].access = permission.access,
            None => all.push(permission.clone()),
        }
        Some(Self::new(all)).filter(|role| role.bytes() <= BYTES_MAX).ok_or(AuthRefusal::TooMany)
    }

    pub(super) fn without(&self, key: &Binary, range_end: &Binary) -> Result<Self, AuthRefusal> {
        let mut all = self.permissions();
        all.remove(self.position(key, range_end).ok_or(AuthRefusal::PermissionNotGranted)?);
        Ok(Self::new(all))
    }

    /// Returns the end of the contiguous key range, starting at `key`, to which this role grants
    /// `access`. The range may span several permissions. Returns `None` if the role does not grant
    /// `access` to `key`.
    pub(super) fn reach(&self, access: EtcdAccess, key: &[u8]) -> Option<&PermissionRangeEnd> {
        let within = |ranges| end_of_range_with(ranges, key);
        match access {
            EtcdAccess::Read => within(&self.readable),
            EtcdAccess::Write => within(&self.writable),
            EtcdAccess::ReadWrite => within(&self.readable).min(within(&self.writable)),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let size = |permission: &EtcdPermission| {
            PERMISSION_BYTES + permission.key.0.len() + permission.range_end.0.len()
        };
        self.permissions.iter().map(size).sum()
    }

    fn position(&self, key: &Binary, range_end: &Binary) -> Option<usize> {
        self.permissions
            .iter()
            .position(|permission| permission.key == *key && permission.range_end == *range_end)
    }

    /// Panics if an invariant of this type is broken. Reads every permission.
    pub(super) fn check_invariants(&self) {
        let is_sorted = self.permissions.iter().is_sorted_by_key(|permission| &permission.key);
        assert!(is_sorted, "permissions are sorted by their start key");
        for ranges in [&self.readable, &self.writable] {
            for ((_, end), (next_start, _)) in ranges.iter().zip(ranges.iter().skip(1)) {
                let is_apart = *end < PermissionRangeEnd::Before(next_start.clone());
                assert!(is_apart, "merged ranges neither overlap nor touch");
            }
        }
    }
}

impl PermissionRangeEnd {
    fn of(EtcdPermission { key, range_end, .. }: &EtcdPermission) -> Self {
        match range_end.0[..] {
            [] => Self::Before([&key.0[..], b"\0"].concat().into()),
            [0] => Self::Endless,
            _ => Self::Before(range_end.0.clone()),
        }
    }

    fn is_beyond(&self, key: &[u8]) -> bool {
        !matches!(self, Self::Before(end) if end[..] <= *key)
    }
}

/// Checks that a permission covers at least one key.
pub(super) fn check(permission: &EtcdPermission) -> Result<(), AuthRefusal> {
    let key = &permission.key.0;
    let is_valid = !key.is_empty() && PermissionRangeEnd::of(permission).is_beyond(key);
    if is_valid { Ok(()) } else { Err(AuthRefusal::Invalid) }
}

fn end_of_range_with<'a>(
    ranges: &'a [(Bytes, PermissionRangeEnd)],
    key: &[u8],
) -> Option<&'a PermissionRangeEnd> {
    let (_, end) = ranges[..ranges.partition_point(|(start, _)| start[..] <= *key)].last()?;
    end.is_beyond(key).then_some(end)
}

fn merged<'a>(
    sorted: impl Iterator<Item = &'a EtcdPermission>,
) -> Vec<(Bytes, PermissionRangeEnd)> {
    let mut ranges: Vec<(Bytes, PermissionRangeEnd)> = Vec::new();
    for permission in sorted {
        let start = permission.key.0.clone();
        let end = PermissionRangeEnd::of(permission);
        match ranges.pop_if(|(_, last)| *last >= PermissionRangeEnd::Before(start.clone())) {
            Some((first, last)) => ranges.push((first, last.max(end))),
            None => ranges.push((start, end)),
        }
    }
    ranges
}
