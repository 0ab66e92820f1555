//! Warns about the connected users whom the first access rule would lock out. Users are missed on
//! members that don't answer.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use distdb_protocol::access::{ROLE, Right};
use distdb_protocol::ops::access::{AccessRules, Allow};
use distdb_protocol::ops::admin::Inspect;
use distdb_protocol::ops::cluster::Report;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::status::Members;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::connect::client::{CliNodeClient, Deadline, decode};
use crate::output::quoting::quoted;

/// The timeout of each request that finds out which users a new access rule would lock out. It is
/// short, so that a member that is down doesn't delay `access allow` for long.
const LOOK_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// The maximum number of members that are queried concurrently.
const QUERIES_MAX: usize = 16;

/// The name of the DNS server's program, and of the user that its systemd unit runs as.
const DNS_SERVER: &str = "distdb-dns";

/// A user with open connections to a member, as listed in that member's `inspect` report.
#[derive(Deserialize)]
struct ConnectedUser {
    user: String,
    /// The names under which an access rule can refer to this Unix user: the user name, the uid,
    /// and `@name` and `@gid` for each of the user's groups.
    names: Vec<String>,
    programs: Vec<String>,
}

impl ConnectedUser {
    fn serves_dns(&self) -> bool {
        self.user == DNS_SERVER || self.programs.iter().all(|program| program == DNS_SERVER)
    }

    /// Guesses whether this user's programs would keep working with only the given access rule. The
    /// rule must apply to the user, and meet one of these conditions:
    ///
    /// - It grants `admin`.
    /// - For the DNS server: it grants read access to `services/`.
    /// - For other programs, whose needs are unknown: it names the user, not just a group.
    fn keeps_access_with(&self, Allow { who, rights, prefix, .. }: &Allow) -> bool {
        let is_enough = if self.serves_dns() {
            rights.contains(&Right::Read) && "services/".starts_with(prefix)
        } else {
            !who.starts_with('@')
        };
        self.names.contains(who) && (is_enough || rights.contains(&Right::Admin))
    }
}

/// Returns a warning for each connected user who would lose access if `rule` were added. Only the
/// cluster's first rule for Unix users or groups can lock users out, so there are no warnings for
/// later rules, or for `role:NAME` rules.
pub(super) fn warnings(client: &mut CliNodeClient, rule: &Allow) -> Vec<String> {
    let is_local = |who: &str| !who.starts_with(ROLE);
    let has_no_rule = |listed: AccessRules| !listed.rules.iter().any(|rule| is_local(&rule.who));
    if !is_local(&rule.who) || !look_up(client, Request::AccessList).is_some_and(has_no_rule) {
        return Vec::new();
    }
    let mut users = BTreeMap::<String, (BTreeSet<String>, bool)>::new();
    for (member, connected) in connected_users(client) {
        if !connected.keeps_access_with(rule) {
            let needs_more = !connected.serves_dns();
            let (members, needs_admin) = users.entry(connected.user).or_default();
            members.insert(member);
            *needs_admin |= needs_more;
        }
    }
    let warning = |(user, (members, needs_more)): (String, (BTreeSet<String>, bool))| {
        let members = Vec::from_iter(members).join(", ");
        let permissions = if needs_more { "admin" } else { "read services/" };
        format!(
            "warning: the user {user} is connected to {members}, and loses access with this rule; \
             to keep it working: distdbctl access allow {} {permissions} --yes",
            quoted(user.as_ref())
        )
    };
    users.into_iter().map(warning).collect()
}

fn connected_users(client: &mut CliNodeClient) -> Vec<(String, ConnectedUser)> {
    let members = look_up::<Members>(client, Request::Members).map(|reply| reply.members);
    let names: Vec<_> = members.iter().flatten().map(|member| member.name.to_string()).collect();
    let of_member = |mut client: CliNodeClient, name: &String| {
        let inspect = Inspect { member: Some(name.clone()), keys: false, activity: false };
        let Report { mut report } = look_up(&mut client, Request::Inspect(inspect))?;
        let users: Vec<_> = serde_json::from_value(report.get_mut("users")?.take()).ok()?;
        Some(Vec::from_iter(users.into_iter().map(|user| (name.clone(), user))))
    };
    let mut users = Vec::new();
    for some in names.chunks(QUERIES_MAX) {
        thread::scope(|scope| {
            let mut queries = Vec::new();
            for name in some {
                let client = client.another();
                queries.push(scope.spawn(move || of_member(client, name)));
            }
            for query in queries {
                users.extend(query.join().expect("it does not panic").into_iter().flatten());
            }
        });
    }
    users
}

pub(super) fn look_up<R: DeserializeOwned>(
    client: &mut CliNodeClient,
    request: Request,
) -> Option<R> {
    // With `--host`, the request's time includes an SSH login, which can be slow. So use the
    // command's full timeout rather than `LOOK_UP_TIME_MAX`.
    let limit = if client.globals.host.is_some() { Duration::MAX } else { LOOK_UP_TIME_MAX };
    let deadline = Deadline::after(client.timeout().min(limit));
    decode::result(&client.call_once(&Call::new(request), deadline).ok()?).ok()
}
