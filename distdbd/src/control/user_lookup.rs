//! Identifies a client: the uid and gids that the kernel reports, and their names on this machine.
//!
//! A look-up may query a directory service over the network, so it runs on another thread.

use std::ffi::CString;
use std::io;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use distdb_protocol::access::{Actor, ROLE, User, is_who, split_agent_user};
use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::status::PeerCredentials;
use nix::unistd::{self, Gid, Group, Uid};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::directories::is_privileged;

/// How long the names of a user and its groups are cached.
const CACHE_TIME: Duration = Duration::from_secs(10);

/// A client's user and group ids at the time of connecting, from `SO_PEERCRED` and `SO_PEERGROUPS`.
#[derive(Debug)]
pub(super) struct UnixPeerCredentials {
    pub(super) credentials: PeerCredentials,
    groups: Vec<u32>,
    /// For a client of an agent: its user, unless the agent is of 0.8.0.
    pub(super) agent_user: Option<AgentUser>,
}

/// The Unix user of an agent's client, as the agent reports it to its member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AgentUser {
    /// The user's name on the agent's machine, or else its uid.
    pub(crate) name: String,
    /// Whether the user is root, or runs the agent.
    pub(crate) is_privileged: bool,
}

impl UnixPeerCredentials {
    /// The credentials of a client on another machine, as its agent reports them.
    pub(super) fn claimed(uid: u32, agent_user: Option<AgentUser>) -> Self {
        let credentials = PeerCredentials { uid, gid: u32::MAX, pid: 0 };
        Self { credentials, groups: Vec::new(), agent_user }
    }

    pub(super) fn of(stream: &UnixStream) -> io::Result<Self> {
        let peer = stream.peer_cred()?;
        let uid = peer.uid();
        let gid = peer.gid();
        let pid = peer.pid().unwrap_or(0);
        let mut groups = vec![gid];
        if !is_privileged(uid) {
            let more = zocket::peer_credentials(stream)?.groups.unwrap_or_default();
            groups.extend(more.into_iter().map(zocket::Gid::as_raw));
        }
        Ok(Self { credentials: PeerCredentials { uid, gid, pid }, groups, agent_user: None })
    }
}

/// Caches the user name and group names of one uid. The lock is held during a look-up, so each uid
/// can run only one look-up at a time.
#[derive(Debug, Default)]
pub(crate) struct UserNameCache(Mutex<Option<CachedUnixUser>>);

#[derive(Debug)]
struct CachedUnixUser {
    at: Instant,
    groups: Vec<u32>,
    user: Arc<User>,
}

impl UserNameCache {
    /// Returns the user and group names of a client, from the cache if that is still valid.
    pub(super) async fn of_client(&self, peer: UnixPeerCredentials, node: NodeName) -> Arc<User> {
        let uid = peer.credentials.uid;
        let groups = peer.groups;
        let mut known = self.0.lock().await;
        let is_valid = |cached: &&CachedUnixUser| {
            cached.user.is_privileged || cached.groups == groups && cached.at.elapsed() < CACHE_TIME
        };
        if let Some(known) = known.as_ref().filter(is_valid) {
            return Arc::clone(&known.user);
        }
        let find = move || CachedUnixUser {
            user: Arc::new(user(uid, &groups, &node)),
            groups,
            at: Instant::now(),
        };
        Arc::clone(&known.insert(spawn_blocking(find).await.expect("a look-up ends")).user)
    }

    /// At the agent `node`: returns what to report about a client with `uid`.
    pub(crate) async fn of_agent_client(&self, uid: u32, node: NodeName) -> AgentUser {
        let user = self.of_client(UnixPeerCredentials::claimed(uid, None), node).await;
        AgentUser { name: user.name().to_owned(), is_privileged: user.is_privileged }
    }

    /// Looks up `who`, the user or `@group` whose permissions an `AccessCheck` request asks about.
    /// A user is returned with all the groups that it would have after logging in. Returns `None`
    /// if the look-up fails.
    pub(super) async fn look_up_subject(&self, who: String, node: NodeName) -> Option<Arc<User>> {
        let _one_at_a_time = self.0.lock().await;
        spawn_blocking(move || look_up_subject(&who, &node)).await.ok()?.ok().map(Arc::new)
    }
}

fn user(uid: u32, groups: &[u32], node: &NodeName) -> User {
    let name = unistd::User::from_uid(Uid::from_raw(uid)).ok().flatten().map(|entry| entry.name);
    if name.is_none() && !is_privileged(uid) {
        warn_if_static("uid", uid);
    }
    let name = name.filter(|name| is_name(name)).unwrap_or_else(|| uid.to_string());
    let actor = Actor::new(uid, &name, node);
    let groups = groups.iter().flat_map(|gid| group_names(*gid));
    let names = [name, uid.to_string()].into_iter().chain(groups).collect();
    User { actor, names, is_privileged: is_privileged(uid) }
}

pub(super) fn group_names(gid: u32) -> impl Iterator<Item = String> {
    let name = Group::from_gid(Gid::from_raw(gid)).ok().flatten().map(|group| group.name);
    if name.is_none() {
        warn_if_static("gid", gid);
    }
    name.filter(|name| is_name(name))
        .into_iter()
        .chain([gid.to_string()])
        .map(|name| format!("@{name}"))
}

/// Warns once if the look-up of a uid or gid has probably failed because this is a static build. A
/// static build can't query directory services such as LDAP (see `static_nss.c`).
fn warn_if_static(kind: &str, id: u32) {
    static CHECKED: Once = Once::new();
    if !cfg!(target_feature = "crt-static") {
        return;
    }
    CHECKED.call_once(|| {
        let settings = std::fs::read_to_string("/etc/nsswitch.conf").unwrap_or_default();
        let is_of_names = |line: &&str| line.starts_with("passwd:") || line.starts_with("group:");
        let mut sources = settings.lines().filter(is_of_names).flat_map(str::split_whitespace);
        if let Some(source) =
            sources.find(|source| ["ldap", "nis", "sss", "winbind"].contains(source))
        {
            tracing::warn!(
                "{kind} {id} has no name, because a static distdbd can't query {source}; use \
                 numeric ids in access rules, or the Debian package or make install"
            );
        }
    });
}

/// Whether a user or group name is safe to match against access rules. A name that looks like a
/// uid, a `@group` or an agent role is not: a user named `1000` would match the rules for uid 1000.
fn is_name(name: &str) -> bool {
    is_who(name)
        && !name.starts_with('@')
        && !name.starts_with(ROLE)
        && name.parse::<u32>().is_err()
}

/// Looks up a user or `@group` by name or number. A name that this machine does not know is kept,
/// so that it still matches the access rules that name it.
fn look_up_subject(who: &str, node: &NodeName) -> anyhow::Result<User> {
    if let Some((role, name)) = split_agent_user(who) {
        let uid = if name == "root" { 0 } else { name.parse().unwrap_or(u32::MAX) };
        return Ok(User::of_agent_user(&role[ROLE.len()..], node, uid, name, uid == 0));
    }
    let mut names = vec![who.to_owned()];
    if let Some(group) = who.strip_prefix('@') {
        let gid = group
            .parse()
            .ok()
            .or(or_none(Group::from_name(group))?.map(|entry| entry.gid.as_raw()));
        names.extend(gid.into_iter().flat_map(group_names));
    } else if let Some(found) = match who.parse() {
        Ok(uid) => or_none(unistd::User::from_uid(Uid::from_raw(uid)))?,
        Err(_) => or_none(unistd::User::from_name(who))?,
    } {
        let groups = unistd::getgrouplist(&CString::new(found.name)?, found.gid)?;
        let groups: Vec<u32> = groups.into_iter().map(Gid::as_raw).collect();
        return Ok(user(found.uid.as_raw(), &groups, node));
    }
    let is_privileged = who.parse().is_ok_and(is_privileged);
    Ok(User { actor: Actor::new(u32::MAX, who, node), names, is_privileged })
}

/// Turns `ENOENT` into `None`, so that numeric ids work on a machine without `/etc/passwd` or
/// `/etc/group`.
fn or_none<T>(found: nix::Result<Option<T>>) -> nix::Result<Option<T>> {
    found.or_else(|errno| if errno == nix::Error::ENOENT { Ok(None) } else { Err(errno) })
}
