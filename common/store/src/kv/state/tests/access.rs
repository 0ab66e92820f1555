//! Who owns a lease, and which rules a new cluster version adds.

use distdb_protocol::access::{Actor, Right};
use distdb_protocol::ops::locks::{LeaseGrant, NamedLease};

use super::*;

const USERS: [&str; 6] = [
    "1 role:web",
    "1 role:web/shop",
    "2 role:web/www",
    "0 role:web/root",
    "0 role:web",
    "0 role:db/root",
];

#[test]
fn a_user_with_a_rule_of_its_own_shares_its_new_leases_only_with_root() {
    for who in ["role:web/shop", "role:web/1"] {
        let mut state = State::new(Mode::Raft);
        let earlier = grant(&mut state, "1 role:web/shop");
        Arc::make_mut(&mut state.rules).allow(who, &[Right::Lock], "job");
        let own = grant(&mut state, "1 role:web/shop");
        let of_other_user = grant(&mut state, "2 role:web/www");
        assert_eq!(users_of(&mut state, own), ["1 role:web/shop", "0 role:web/root"]);
        assert_eq!(users_of(&mut state, earlier), USERS[..5]);
        assert_eq!(users_of(&mut state, of_other_user), USERS[..5]);
    }
}

#[test]
fn version_7_gives_the_dns_server_its_rule_once_if_the_group_has_admin() {
    for (group, gets_rule) in [("@distdb", true), ("@ops", false)] {
        let mut state = State::new(Mode::Raft);
        state.enter_version(5, &[]);
        state.enter_version(6, &[group.to_owned()]);
        assert!(!state.rules.names("distdb-dns"));
        state.enter_version(7, &[]);
        assert_eq!(state.rules.names("distdb-dns"), gets_rule);
        Arc::make_mut(&mut state.rules).remove("distdb-dns", None, None);
        state.enter_version(7, &[]);
        assert!(!state.rules.names("distdb-dns"));
    }
}

fn grant(state: &mut State, user: &str) -> LeaseId {
    let outcome = send(state, user, Request::LeaseGrant(LeaseGrant::new(60_000)));
    let Outcome::Leased { lease, .. } = outcome else { panic!("{outcome:?}") };
    lease
}

/// Returns those of [`USERS`] who may renew `lease`.
fn users_of(state: &mut State, lease: LeaseId) -> Vec<&'static str> {
    let renewal = Request::LeaseKeepAlive(NamedLease::new(lease));
    let may_renew =
        |user: &&str| matches!(send(state, user, renewal.clone()), Outcome::Leased { .. });
    USERS.into_iter().filter(may_renew).collect()
}

/// Applies `request` of `user`, which is a uid and a name.
fn send(state: &mut State, user: &str, request: Request) -> Outcome {
    let (uid, name) = user.split_once(' ').unwrap();
    let actor = Some(Actor::new(uid.parse().unwrap(), name, &"web1".parse().unwrap()));
    let origin = Origin { actor, is_limited: true, ..Origin::default() };
    state.apply(1, NOW, &Command::Asked(request).encode(&origin)).outcome
}
