use proptest::prelude::*;

use super::*;
use crate::access::Actor;
use crate::ops::failure::ErrorCode;
use crate::ops::request::{Call, examples};

#[test]
fn one_hint_suffices_for_the_example_of_each_operation() {
    for user in [ann(), on_agent("web", "shop")] {
        for example in examples() {
            let mut rules = strict();
            let Err(refusal) = check(&rules, &user, example) else { continue };
            // Only a rule for all keys would cover a range of top-level keys.
            if refusal.hint.is_none() {
                assert!(example.contains(r#""start":"a""#), "{example}");
                continue;
            }
            grant(&mut rules, &refusal);
            assert!(!rules.limit(&user) || check(&rules, &user, example).is_ok(), "{example}");
        }
    }
}

#[test]
fn a_hint_names_the_requests_own_folder() {
    for (request, rules) in [
        (r#""op":"list","prefix":"shop""#, "read shop/"),
        (r#""op":"list","prefix":"app/shop""#, "read app/shop/"),
        (r#""op":"list","start":"app/a","end":"app/c""#, "read app/"),
        (r#""op":"list","start":"a","end":"c""#, ""),
        (r#""op":"list","prefix":"app/*""#, ""),
        (r#""op":"list""#, "read"),
        (r#""op":"delete_range","start":"app/11","end":"app/19""#, "write app/"),
        (r#""op":"get","key":{"b64":"YXBwL3j/"}"#, "read app/"),
        (r#""op":"get","key":{"b64":"/w=="}"#, ""),
        (r#""op":"incr","key":"-n""#, "read,write -- -n"),
        (r#""op":"queue_push","queue":"q","value":"v""#, "read,write queue/q/"),
        (r#""op":"lease_grant","ttl_ms":1000"#, "lock distdb/leases"),
        (
            r#""op":"txn","then":[{"op":"get","key":"b"},{"op":"incr","key":"c"},
                {"op":"list","prefix":"a/"},{"op":"get","key":"a/x"}]"#,
            "read a/ b; read,write c",
        ),
    ] {
        let refusal = check(&strict(), &ann(), &format!("{{{request}}}")).unwrap_err();
        assert_eq!(Vec::from_iter(granted(&refusal)).join("; "), rules, "{request}");
    }
}

#[test]
fn a_need_is_checked_for_its_key_and_granted_for_its_folder() {
    let needs = [Permission::to_change("services/web/a").in_folder("services/web/")];
    let mut rules = strict();
    rules.allow("ann", &[Right::Read], "services/");
    let refusal = Limited { rules: &rules, user: &ann() }.check_needs(&needs).unwrap_err();
    assert_eq!(Vec::from_iter(granted(&refusal)), ["write services/web/"]);
    rules.allow("ann", &[Right::Write], "services/web/a");
    assert_eq!(Limited { rules: &rules, user: &ann() }.check_needs(&needs), Ok(()));
}

#[test]
fn needs_read_as_they_were_written_and_are_bounded() {
    let call = |needs| Call::new(Request::Hello).needing(needs);
    let needs = vec![Permission::to_read(""), Permission::to_change("a/b").in_folder("a/")];
    assert_eq!(Call::parse(&call(needs.clone()).to_line()), Ok(call(needs)));
    for (needs, code) in [
        (vec![Permission::to_read("k"); permission::NEEDS_MAX + 1], ErrorCode::TooLarge),
        (vec![Permission::to_read("k").in_folder("a\nb")], ErrorCode::BadRequest),
    ] {
        assert_eq!(Call::parse(&call(needs).to_line()).unwrap_err().failure.code, code);
    }
}

#[test]
fn only_a_unix_user_who_may_read_all_keys_may_look() {
    let mut rules = strict();
    for who in ["ann", "role:web", "role:web/shop"] {
        rules.allow(who, &[Right::Read], "");
    }
    let mut narrow = strict();
    narrow.allow("ann", &[Right::Read, Right::Write], "app/");
    for request in [
        r#"{"op":"trace"}"#,
        r#"{"op":"agents"}"#,
        r#"{"op":"access_list"}"#,
        r#"{"op":"inspect","activity":true}"#,
        r#"{"op":"lease_list","all":true}"#,
    ] {
        assert!(check(&rules, &ann(), request).is_ok(), "{request}");
        assert!(check(&narrow, &ann(), request).is_err(), "{request}");
        assert!(check(&rules, &on_agent("web", "shop"), request).is_err(), "{request}");
    }
    for op in ["inspect", "invitations", "secrets", "backup"] {
        assert!(check(&rules, &ann(), &format!(r#"{{"op":"{op}"}}"#)).is_err(), "{op}");
    }
}

proptest! {
    #[test]
    fn a_rule_for_a_user_reaches_only_that_user_and_root_on_its_role(
        roles in ["w[.-]?b?", "w[.-]?b?"],
        names in ["s[/@]?h?", "s[/@]?h?"],
        is_privileged: bool,
    ) {
        let mut rules = strict();
        rules.allow(&format!("role:{}/{}", roles[0], names[0]), &[Right::Read], "k");
        let agent = "a".parse().unwrap();
        let user = User::of_agent_user(&roles[1], &agent, 7, &names[1], is_privileged);
        let is_named = names[0] == names[1] && !names[1].contains('/');
        let is_meant = roles[0] == roles[1] && (is_named || is_privileged);
        prop_assert_eq!(rules.give(&user, Right::Read, "k"), is_meant);
        prop_assert_eq!(rules.give(&user.named_by_role(), Right::Read, "k"), is_meant);
        prop_assert_eq!(user.named_by_role().name().to_owned(), format!("role:{}", roles[1]));
        prop_assert!(!rules.give(&User::of_role(user.actor.as_role()), Right::Read, "k"));
    }
}

fn ann() -> User {
    let actor = Actor::new(7, "ann", &"n1".parse().unwrap());
    User { actor, names: vec!["ann".to_owned()], is_privileged: false }
}

fn on_agent(role: &str, name: &str) -> User {
    User::of_agent_user(role, &"web1".parse().unwrap(), 7, name, false)
}

fn strict() -> Rules {
    let mut rules = Rules::default();
    rules.is_strict = true;
    rules
}

fn check(rules: &Rules, user: &User, line: &str) -> Result<Visible, Failure> {
    Limited { rules, user }.check(&Call::parse(line.as_bytes()).unwrap().request)
}

/// Returns the arguments of each `access allow` in the hint.
fn commands(refusal: &Failure) -> impl Iterator<Item = &str> {
    let lines = refusal.hint.iter().flat_map(|hint| hint.lines());
    lines.map(|line| line.split_once("distdbctl access allow ").unwrap().1)
}

/// Returns the rights and prefixes of each command in the hint.
fn granted(refusal: &Failure) -> impl Iterator<Item = &str> {
    commands(refusal).map(|arguments| arguments.split_once(' ').unwrap().1)
}

fn grant(rules: &mut Rules, refusal: &Failure) {
    for arguments in commands(refusal) {
        let words = Vec::from_iter(arguments.split(' '));
        let right = |name| serde_json::from_str(&format!("\"{name}\"")).unwrap();
        let rights = Vec::from_iter(words[1].split(',').map(right));
        for prefix in if words.len() > 2 { &words[2..] } else { &[""] } {
            rules.allow(words[0], &rights, prefix);
        }
    }
}
