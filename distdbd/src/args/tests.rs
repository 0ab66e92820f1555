use clap::CommandFactory;

use super::*;
use crate::process::descriptors;

#[test]
fn the_command_line_is_sound() {
    DaemonArgs::command().debug_assert();
}

#[test]
fn help_names_the_bounds_of_a_node() {
    let memory = format!("at most {} MiB", distdb_protocol::sizes::NODE_BYTES_MAX >> 20);
    let descriptors = format!("keeps {} for itself", descriptors::RESERVED);
    for text in [AFTER_LONG_HELP, include_str!("../../../distdbctl/manual/limits.md")] {
        assert!(text.contains(&memory), "{memory}");
        assert!(text.contains(&descriptors), "{descriptors}");
    }
}

#[test]
fn generated_flags_are_up_to_date() {
    let mut page = "<!-- `make manual` writes this from distdbd/src/args.rs. -->\n\n".to_owned();
    page += "| flag | meaning |\n|---|---|\n";
    for arg in DaemonArgs::command().get_arguments() {
        let mut label = format!("`--{}`", arg.get_long().expect("a name"));
        let mut text = format!("{}.", arg.get_help().expect("help"));
        if arg.get_action().takes_values() {
            label += &format!(" {}", arg.get_value_names().expect("a name")[0]);
            for value in arg.get_possible_values() {
                text += &format!(" `{}`: {}.", value.get_name(), value.get_help().expect("help"));
            }
            for default in arg.get_default_values() {
                text += &format!(" Default: {}.", default.display());
            }
        }
        page += &format!("| {label} | {text} |\n");
    }
    expect_test::expect_file!["../../../distdbctl/manual/generated/distdbd-flags.md"]
        .assert_eq(&page);
}

#[test]
fn a_switch_in_the_environment_is_on_or_off() {
    assert_eq!([switch("YES"), switch("0")], [Ok(true), Ok(false)]);
    assert!(switch("perhaps").is_err());
}

#[test]
fn a_size_may_have_a_unit() {
    let sizes = ["64K", "1M", "1G", "65536"].map(segment_size);
    assert_eq!(sizes, [Ok(65_536), Ok(1 << 20), Ok(1 << 30), Ok(65_536)]);
}

#[test]
fn a_duration_without_a_unit_is_of_seconds() {
    assert_eq!(short_duration::<10>("2"), short_duration::<10>("2s"));
    assert_eq!(age("3600"), age("1h"));
}

fn parse(flags: &[&str]) -> Result<DaemonArgs, clap::Error> {
    let always = ["distdbd", "--node", "node1", "--listen", "127.0.0.1:0"];
    DaemonArgs::try_parse_from(always.iter().chain(flags))
}

#[test]
fn what_can_not_be_meant_is_refused() {
    for flags in [
        ["--mode=paxos"].as_slice(),
        &["--heartbeat-interval=0s"],
        &["--socket-mode=0999"],
        &["--advertise=:1"],
        &["--advertise=0.0.0.0:7101"],
        &["--advertise=[::]:7101"],
        &["--snapshot-every=0"],
        &["--segment-size=63K"],
        &["--segment-size=2G"],
        &["--segment-size=64 X"],
        &["--advertise=http://web1:7101"],
        &["--quota=0"],
        &["--fsync=sometimes"],
    ] {
        assert!(parse(flags).is_err(), "{flags:?}");
    }
    for flag in ["--election-timeout=200ms", "--at=5", "--restore-only"] {
        assert!(parse(&[flag]).expect("the flag alone is fine").check().is_err(), "{flag}");
    }
}

fn settings(flags: &str) -> Result<DaemonArgs, clap::Error> {
    let words = format!("distdbd --node n --listen 127.0.0.1:0 {flags}");
    let words: Vec<_> = words.split(' ').map(OsString::from).collect();
    read(DaemonArgs::command(), &words).read
}

#[test]
fn ordinary_spellings_give_the_same_settings() {
    let plain = "--mode causal --fsync never --log json --log-level warn --quota 1536M \
                 --election-timeout 1500ms";
    let typed = "--mode Causal --fsync NEVER --log JSON --log-level Warning --quota 1.5gb \
                 --election-timeout 1.5";
    assert_eq!(moment("2026-01-31T12:00+01:00"), Ok(Moment::UnixMs(1_769_857_200_000)));
    assert_eq!(
        format!("{:?}", settings(typed).expect("valid settings")),
        format!("{:?}", settings(plain).expect("valid settings"))
    );
}

#[test]
fn a_number_that_may_be_in_another_unit_is_refused() {
    for (flag, spelling) in [
        ("--election-timeout 1000", "1000ms"),
        ("--heartbeat-interval 100", "100ms"),
        ("--quota 2048", "2048M"),
        ("--history-age 24", "24h"),
        ("--seat-after 5M", "5m for minutes"),
    ] {
        let error = settings(flag).expect_err("two readings").to_string();
        assert!(error.contains(spelling), "{flag}: {error}");
    }
}
