use super::*;

fn command() -> Command {
    let flag = |long: &'static str, name: &'static str| Arg::new(long).long(long).env(name);
    Command::new("program").no_binary_name(true).args([
        flag("node", "DISTDB_NODE"),
        flag("listen", "DISTDB_LISTEN"),
        flag("log", "DISTDB_LOG").default_value("text").value_parser(["text", "json"]),
        flag("log-level", "DISTDB_LOG_LEVEL"),
        flag("heartbeat-interval", "DISTDB_HEARTBEAT_INTERVAL"),
        flag("trace", "DISTDB_TRACE").value_parser(clap::value_parser!(PathBuf)),
    ])
}

fn variables(set: &[(&str, &str)], words: &[&str]) -> Variables {
    let words: Vec<_> = words.iter().map(OsString::from).collect();
    let set = set.iter().map(|(name, value)| (name.into(), value.into()));
    Variables::among(set, &command(), &words, &[("DISTDB_DATA_DIR", "data-dir")])
}

#[test]
fn a_name_that_is_close_to_a_known_one_is_doubted() {
    for (typed, meant) in [
        ("DISTDB_LISTN", "LISTEN"),
        ("DISTDB_LSITEN", "LISTEN"),
        ("distdb_listen", "LISTEN"),
        ("DISTDBD_LISTEN", "LISTEN"),
        ("\u{feff}DISTDB_LISTEN", "LISTEN"),
        ("DISTDB_LISTEN_PEER_URLS", "LISTEN"),
        ("DISTDB_LOGLEVEL", "LOG_LEVEL"),
        ("DISTDB_HEARTBEAT", "HEARTBEAT_INTERVAL"),
        ("DISTDB_DATADIR", "DATA_DIR"),
        ("DISTDB_NAME", "NODE"),
    ] {
        let doubts = variables(&[(typed, "x")], &[]).doubts();
        assert!(doubts.concat().ends_with(&format!("mean DISTDB_{meant}?")), "{typed}: {doubts:?}");
    }
}

#[test]
fn the_variables_of_others_are_not_doubted() {
    let names = ["DISTDB_MODE", "DISTDB_TOKEN", "DISTDB_SERVICE_HOST", "DISTDB_NODE_COUNT", "NODE"];
    let set: Vec<_> = names.into_iter().chain(["DISTDB_NODE"]).map(|name| (name, "x")).collect();
    assert_eq!(variables(&set, &[]).doubts(), [""; 0]);
}

#[test]
fn a_value_loses_what_a_settings_file_leaves_on_it() {
    for value in ["json\r", " json ", "\"json\"", "'json'\r", "json # for Loki", "\"json\"\t# x"] {
        let command = variables(&[("DISTDB_LOG", value)], &[]).apply(command());
        let matches = command.try_get_matches_from([""; 0]).unwrap();
        assert_eq!(matches.get_one::<String>("log").unwrap(), "json", "{value:?}");
    }
}

#[test]
fn a_path_is_doubted_instead() {
    let doubts = variables(&[("DISTDB_TRACE", "/a/b\r")], &[]).doubts().concat();
    assert!(doubts.contains(r#""/a/b\r""#) && doubts.contains("DISTDB_TRACE=/a/b "), "{doubts}");
}

#[test]
fn only_its_own_flag_overrides_a_variable() {
    let is_used = |words| variables(&[("DISTDB_LOG", "json")], words).has("DISTDB_LOG");
    assert!(is_used(&["--log-level", "info"]) && is_used(&["--", "--log"]));
    assert!(!is_used(&["--log", "text"]) && !is_used(&["--log=text"]));
}

#[test]
fn a_message_is_traced_to_its_variables() {
    let set = [("DISTDB_NODE", "web1"), ("DISTDB_LISTEN", "web:1"), ("DISTDB_LOG", "json")];
    let sources = |message| variables(&set, &[]).sources(message);
    let listen = Some("--listen comes from DISTDB_LISTEN".to_owned());
    assert_eq!(sources("--listen is wrong"), listen);
    assert_eq!(sources("can't listen on web:1: it is in use"), listen);
    assert_eq!(sources("no /run/web1/control.sock").unwrap(), "--node comes from DISTDB_NODE");
    assert_eq!(sources("--log-level, /run/web1, web:12 and json\n--node"), None);
}
