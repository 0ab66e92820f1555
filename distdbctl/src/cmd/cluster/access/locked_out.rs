//! Names the connected users whom the first access rule locks out. A member that can't be asked,
//! or is older than 0.6.0, adds none.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use common::access::{ROLE, Right};
use common::ops::access::{AccessRules, Allow};
use common::ops::admin::Inspect;
use common::ops::cluster::Report;
use common::ops::request::{Call, Request};
use common::ops::status::Members;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::term::client::{CliNodeClient, Deadline, decode};
use crate::term::quoting::quoted;

/// A member that is down must not hold up the command.
const LOOK_UP_TIME_MAX: Duration = Duration::from_secs(2);

/// The most members that are asked at the same time.
const QUERIES_MAX: usize = 16;

/// The name of that program, and of the user of its unit.
const DNS_SERVER: &str = "distdb-dns";

/// From a member's report.
#[derive(Deserialize)]
struct ConnectedUser {
    user: String,
    /// All that a rule may call it.
    names: Vec<String>,
    programs: Vec<String>,
}

impl ConnectedUser {
    fn serves_dns(&self) -> bool {
        self.user == DNS_SERVER || self.programs.iter().all(|it| it == DNS_SERVER)
    }

    /// Of other programs, we don't know what they need. A rule for just their user is deliberate.
    fn is_served_by(&self, Allow { who, rights, prefix, .. }: &Allow) -> bool {
        let is_enough = if self.serves_dns() {
            rights.contains(&Right::Read) && "services/".starts_with(prefix)
        } else {
            !who.starts_with('@')
        };
        self.names.contains(who) && (is_enough || rights.contains(&Right::Admin))
    }
}

/// A warning for each user, if this rule would be the first.
pub(super) fn warnings(client: &mut CliNodeClient, rule: &Allow) -> Vec<String> {
    let is_local = |who: &str| !who.starts_with(ROLE);
    let has_no_rule = |it: AccessRules| !it.rules.iter().any(|rule| is_local(&rule.who));
    if !is_local(&rule.who) || !ask(client, Request::AccessList).is_some_and(has_no_rule) {
        return Vec::new();
    }
    let mut users = BTreeMap::<String, (BTreeSet<String>, bool)>::new();
    for (member, connected) in connected_users(client) {
        if !connected.is_served_by(rule) {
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
    let members = ask::<Members>(client, Request::Members).map(|it| it.members);
    let names: Vec<_> = members.iter().flatten().map(|it| it.name.to_string()).collect();
    let of_member = |mut client: CliNodeClient, name: &String| {
        let inspect = Inspect { member: Some(name.clone()), keys: false, activity: false };
        let Report { mut report } = ask(&mut client, Request::Inspect(inspect))?;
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

fn ask<R: DeserializeOwned>(client: &mut CliNodeClient, request: Request) -> Option<R> {
    // The time of a remote node includes the login.
    let limit = if client.globals.host.is_some() { Duration::MAX } else { LOOK_UP_TIME_MAX };
    let deadline = Deadline::after(client.timeout().min(limit));
    decode::result(&client.call_once(&Call::new(request), deadline).ok()?).ok()
}
