//! Names the connected users whom the first access rule locks out. A member that can't be asked,
//! or is older than 0.6.0, adds none.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use common::access::ROLE;
use common::ops::access::AccessRules;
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

/// A warning for each user, if a rule for `who` would be the first.
pub(super) fn warnings(client: &mut CliNodeClient, who: &str) -> Vec<String> {
    let is_local = |who: &str| !who.starts_with(ROLE);
    let deadline = Deadline::after(client.timeout().min(LOOK_UP_TIME_MAX));
    let has_no_rule = |it: AccessRules| !it.rules.iter().any(|rule| is_local(&rule.who));
    if !is_local(who) || !ask(client, Request::AccessList, deadline).is_some_and(has_no_rule) {
        return Vec::new();
    }
    let mut users = BTreeMap::<String, (BTreeSet<String>, bool)>::new();
    for (member, connected) in connected_users(client, deadline) {
        if connected.names.iter().any(|name| name == who) {
            continue;
        }
        let serves_dns =
            connected.user == DNS_SERVER || connected.programs.iter().all(|it| it == DNS_SERVER);
        let (members, needs_more) = users.entry(connected.user).or_default();
        members.insert(member);
        *needs_more |= !serves_dns;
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

fn connected_users(client: &mut CliNodeClient, deadline: Deadline) -> Vec<(String, ConnectedUser)> {
    let members = ask::<Members>(client, Request::Members, deadline).map(|it| it.members);
    let names: Vec<_> = members.iter().flatten().map(|it| it.name.to_string()).collect();
    let of_member = |mut client: CliNodeClient, name: &String| {
        let inspect = Inspect { member: Some(name.clone()), keys: false, activity: false };
        let Report { mut report } = ask(&mut client, Request::Inspect(inspect), deadline)?;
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

fn ask<R: DeserializeOwned>(
    client: &mut CliNodeClient,
    request: Request,
    deadline: Deadline,
) -> Option<R> {
    decode::result(&client.call_once(&Call::new(request), deadline).ok()?).ok()
}
