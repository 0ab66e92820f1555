use std::time::Duration;

use clap::CommandFactory;
use distdb_protocol::ops::keys::Read;

use super::*;
use crate::cmd::bench::flags::value_size;
use crate::cmd::cluster::fault::{offset, rate};
use crate::cmd::data::conflicts::dot;
use crate::flags::OutputFormat;
use crate::flags::arguments::{duration, duration_or_zero, ttl};

fn words(line: &str) -> Vec<OsString> {
    ["distdbctl"].into_iter().chain(line.split(' ')).map(OsString::from).collect()
}

fn read(line: &str) -> CliArgs {
    parse(&words(line)).expect(line)
}

#[test]
fn the_command_line_is_sound() {
    CliArgs::command().debug_assert();
}

#[test]
fn flags_stand_before_or_after_the_command() {
    for line in ["--node n -o json --timeout 2s get k", "get k --node=n -ojson --timeout 2s"] {
        let globals = read(line).globals;
        assert_eq!(globals.node, ["n"], "{line}");
        assert_eq!(globals.output, OutputFormat::Json, "{line}");
        assert_eq!(globals.timeout, Duration::from_secs(2), "{line}");
    }
}

/// C3, C4: what a value may look like.
#[test]
fn a_value_is_what_stands_behind_the_key() {
    let value = |line: &str| {
        let Command::Put(put) = read(line).command else { panic!("{line} is a put") };
        let value = put.source.value.map(|value| value.into_string().unwrap());
        (value, put.source.is_literal)
    };
    let some = |text: &str, is_literal| (Some(text.to_owned()), is_literal);
    let none = None;
    assert_eq!(value("put k"), (none, false));
    assert_eq!(value("put k -"), some("-", false));
    assert_eq!(value("put k -5"), some("-5", false));
    assert_eq!(value("put k -- -"), some("-", true));
    assert_eq!(value("put -- k -"), some("-", true));
    assert_eq!(value("put -- -"), (None, false));
    assert_eq!(value("put k -- --help"), some("--help", true));
    assert_eq!(value("put k -- --"), some("--", true));
    assert_eq!(value("put k "), some("", false));
    assert!(read("put k -v").globals.verbose);
}

#[test]
fn a_session_is_a_flag_of_all_commands() {
    for line in ["--session s get k", "get k --session=s", "conflicts list --session s"] {
        assert_eq!(read(line).globals.session, Some("s".into()), "{line}");
    }
}

#[test]
fn a_usage_error_is_one_line() {
    for (line, expected) in [
        ("--quiet", "command"),
        ("fault", "command"),
        ("get", "<KEY>"),
        ("get k --nod n", "--nod"),
        ("git k", "git"),
        ("get k --timeout soon", "duration"),
        ("get k --timeout 0s", "1ms"),
        ("watch --count 0", "--count"),
        ("delete", "KEY"),
        ("delete k --prefix p", "--prefix"),
        ("list --keys --count", "--count"),
        ("bench --value-size 2M", "1M"),
        ("fault partition", "PEERS"),
        ("member remove", "<NAME>"),
        ("mode set a/ paxos", "paxos"),
        ("explain --for rain", "rain"),
        ("get k --read fresh", "fresh"),
        ("put k v --acks 0", "--acks"),
        ("put k v --acks most", "majority or all"),
        ("get k --context node1:7", "--context"),
        ("incr k many", "many"),
        ("add k", "<ELEMENT>"),
        ("conflicts", "command"),
        ("conflicts resolve k v --take 1:1", "--take"),
        ("conflicts resolve k --take node1:1", "NODE:COUNTER"),
        ("fault clock soon", "-1h"),
        ("watch --initial --from 3", "--initial"),
        ("watch --only rain", "rain"),
        ("watch --deliver batch", "CMD"),
        ("watch --progress -- cat", "--progress"),
        ("lock", "<NAME>"),
        ("lock l -n -w 1s", "--wait"),
        ("lock l -s -x", "--exclusive"),
        ("lock l -s --slots 2", "--slots"),
        ("lock l --slots 0", "--slots"),
        ("lock l --ttl 10ms", "1s"),
        ("lock l -w soon", "duration"),
        ("elect e", "VALUE"),
        ("elect e v --observe", "--observe"),
        ("bench --acks 0", "--acks"),
        ("get k --read stale --stale", "--stale"),
    ] {
        let error = parse(&words(line)).expect_err(line);
        let error = usage_error(&error);
        assert!(error.message.contains(expected), "{line}: {error}");
        assert!(!error.message.contains('\n'), "{line}: {error}");
    }
}

#[test]
fn a_read_takes_freshness_flags() {
    let how = |line: &str| {
        let Command::Get(get) = read(line).command else { panic!("{line} is a get") };
        get.freshness.read()
    };
    assert_eq!(how("get k"), None);
    assert_eq!(how("get k --read linearizable"), Some(Read::Linearizable));
    assert_eq!(how("get k --read session"), Some(Read::Session));
    assert_eq!(how("get k --read stale"), Some(Read::Stale));
    assert_eq!(how("get k --stale"), Some(Read::Stale));
}

#[test]
fn a_lock_is_claimed_as_flock_does() {
    let claim = |line: &str| {
        let Command::Lock(lock) = read(line).command else { panic!("{line} is a lock") };
        lock.claim
    };
    assert_eq!(claim("lock l -w 10s").wait, Some(Duration::from_secs(10)));
    assert_eq!(claim("lock l --wait 0.5").wait, Some(Duration::from_millis(500)));
    assert_eq!(claim("lock l --wait 250ms").wait, Some(Duration::from_millis(250)));
    assert_eq!(claim("lock l -n").conflict_exit_code, 4);
    let claim = claim("lock l -n -E 9 -- sh -c x -n");
    assert!(claim.nonblock);
    assert_eq!(claim.conflict_exit_code, 9);
    let Command::Lock(lock) = read("lock l -- sh -c x -n").command else { panic!("it is a lock") };
    assert_eq!(lock.command, ["sh", "-c", "x", "-n"]);
}

/// The fast path for a `put` in a batch gives the same result as clap.
#[test]
fn a_plain_put_is_read_as_any_other() {
    let mut reader = CommandParser::new();
    let words = || ["put", "k", "v w"].map(OsString::from).to_vec();
    let short = reader.read(words()).unwrap();
    let long = reader.parse_with_clap(&words()).unwrap();
    assert_eq!(format!("{short:?}"), format!("{long:?}"));
}

/// All flags follow one rule: a user who writes 5 for one duration can write it for any other.
#[test]
fn a_duration_without_a_unit_is_of_seconds() {
    assert_eq!(read("get k --timeout 2").globals.timeout, Duration::from_secs(2));
    for parse in [duration, ttl, duration_or_zero] {
        assert_eq!(parse("1.5"), Ok(Duration::from_millis(1_500)));
    }
    assert_eq!(offset("-1"), Ok(-1_000));
    for bad in ["", ".", "1.2.3", "1e3", "inf", "5 seconds ago", "99999999999999999999"] {
        assert!(duration(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn units_and_enumerations_ignore_case() {
    for line in [
        "get k -o JSON --read Stale --timeout 1H30M",
        "mode set a/ CAUSAL --resolver Lww",
        "access allow bob Read,WRITE",
        "put k v --acks ALL",
        "bench --op GET --value-size 1KiB",
        "backup --follow d --keep 24H:1H,30D:1D",
    ] {
        assert_eq!(format!("{:?}", read(line)), format!("{:?}", read(&line.to_lowercase())));
    }
    let line = ["get", "k", "--read", "STALE"].map(OsString::from).to_vec();
    let Ok(Command::Get(get)) = CommandParser::new().read(line) else { panic!("it is a get") };
    assert_eq!(get.freshness.read(), Some(Read::Stale));
}

#[test]
fn an_ambiguous_value_is_refused_with_its_spellings() {
    for (line, spelling) in [
        ("put k v --ttl 5M", "5m for minutes"),
        ("--timeout 5M lease renew 1", "5months"),
        ("lease grant 5M", "5months"),
        ("fault clock -5M", "5months"),
        ("backup --follow d --keep 24h:1h,6M:1d", "6months"),
        ("fault delay node2 150", "150ms"),
        ("render a b --settle 300", "300ms"),
        ("list --at 2999-01-01T00:00Z", "future"),
    ] {
        let error = parse(&words(line)).expect_err(line).to_string();
        assert!(error.contains(spelling), "{line}: {error}");
    }
    assert!(parse(&words("put 5M 5M --ttl 300")).is_ok());
    assert!(parse(&words("backup --follow d --keep 30:1")).is_err());
}

#[test]
fn numbers_may_be_negative() {
    let Command::Incr(incr) = read("incr k -5").command else { panic!("it is an incr") };
    assert_eq!(incr.delta, -5);
    let Command::Incr(incr) = read("incr k").command else { panic!("it is an incr") };
    assert_eq!(incr.delta, 1);
    let Command::Add(add) = read("add k -5 a").command else { panic!("it is an add") };
    assert_eq!(add.elements, ["-5", "a"]);
}

#[test]
fn a_sibling_is_taken_by_its_write() {
    let line = "conflicts resolve k --take 000000000000001a:7";
    let Command::Conflicts(ConflictsCommand::Resolve(resolve)) = read(line).command else {
        panic!("it resolves")
    };
    assert_eq!(resolve.take.map(|dot| dot.to_string()), Some("000000000000001a:7".to_owned()));
    for bad in ["", "000000000000001a:0", "000000000000001a:1,000000000000001b:1"] {
        assert!(dot(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn sizes_have_units() {
    assert_eq!(value_size("0"), Ok(0));
    assert_eq!(value_size("64K"), Ok(65_536));
    assert_eq!(value_size("1M"), Ok(1_048_576));
    assert_eq!(value_size("1.5 kB"), Ok(1_536));
    assert_eq!(rate("250KB/s"), Ok(256_000));
    for bad in ["", "K", "-1", "1,5K", "2g", "99999999999999999999M"] {
        assert!(value_size(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn put_and_get_as_arguments_do_not_change_the_command() {
    for line in ["put get v", "get put", "delete put", "--node get put k v", "lock put -- get"] {
        let words: Vec<OsString> =
            ["distdbctl"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        let ours = parse(&words).expect(line);
        let complete = CliArgs::try_parse_from(&words).expect(line);
        assert_eq!(format!("{:?}", ours.command), format!("{:?}", complete.command));
    }
}
