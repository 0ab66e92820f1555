use super::*;

fn user() -> User {
    let node = "n1".parse().expect("a name");
    User { actor: Actor::new(7, "ann", &node), names: vec!["ann".to_owned()], is_privileged: false }
}

fn strict() -> Rules {
    Rules { is_strict: true, ..Rules::default() }
}

#[test]
fn from_version_6_a_user_without_a_rule_is_limited() {
    assert!(!Rules::default().limit(&user()));
    assert!(strict().limit(&user()));
    assert!(!strict().limit(&User { is_privileged: true, ..user() }));
}

#[test]
fn a_new_rule_for_a_name_covers_that_key_and_its_folder() {
    let mut rules = strict();
    rules.allow("ann", &[Right::Read], "config/web");
    let visible = rules.visible(&user(), "config/").expect("a part is readable");
    for (key, is_covered) in [
        ("config/web", true),
        ("config/web/port", true),
        ("config/web-old", false),
        ("config/webhooks/a", false),
        ("config/we", false),
    ] {
        assert_eq!(rules.give(&user(), Right::Read, key), is_covered, "{key}");
        assert_eq!(visible.shows(key), is_covered, "{key}");
    }
    assert!(visible.reaches("config/web-old") && !visible.reaches("config/webhooks/a"));
    assert_eq!(rules.visible(&user(), "config/web"), None);
    assert_eq!(rules.visible(&user(), "config/web/"), Some(Visible::default()));
    rules.remove("ann", None, Some("config/web"));
    assert!(rules.is_empty());
}

#[test]
fn a_stored_rule_keeps_its_meaning_but_lends_it_to_no_other_right() {
    let mut rules = Rules::default();
    rules.allow("ann", &[Right::Read], "config/web");
    rules.is_strict = true;
    rules.allow("ann", &[Right::Read, Right::Write], "config/web");
    let rows: Vec<_> = rules.rows().map(|rule| (rule.rights, rule.covers)).collect();
    let wide = (vec![Right::Read], Some(Coverage::LongerNames));
    assert_eq!(rows, [wide, (vec![Right::Write], Some(Coverage::Folder))]);
    assert!(rules.give(&user(), Right::Read, "config/webhooks/a"));
    assert!(!rules.give(&user(), Right::Write, "config/webhooks/a"));
}
