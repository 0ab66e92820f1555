//! Uses `distdb-input`, whose interface has types of clap 4.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Arg, Command};
use distdb_input::time::{Clock, Reading};
use distdb_input::variables::Variables;
use distdb_input::{duration, flags, size};

pub fn values_parse() {
    assert_eq!(duration::read("1m30s"), Ok(Duration::from_secs(90)));
    assert_eq!(duration::bare_seconds("90"), Some(90));
    assert!(duration::read("soon").is_err());
    assert_eq!(size::read("64K"), Ok(65_536));
    assert!(size::unit_doubt("64").is_some());
    let Reading { unix_ms, doubts, .. } =
        Clock::system().read("2020-01-01T00:00:00Z").expect("a time");
    assert_eq!((unix_ms, doubts), (1_577_836_800_000, Vec::new()));
}

pub fn variables_reach_their_flags() {
    let socket = Arg::new("socket").long("socket").env("DISTDB_SOCKET");
    let command = Command::new("user").arg(socket.clone());
    let words = [OsString::from("user")];
    let variables = Variables::read(&command, &words, &[]);
    assert!(variables.has("DISTDB_SOCKET") && variables.doubts().is_empty());
    assert_eq!(variables.name_of(&socket), Some("DISTDB_SOCKET"));
    let mut command = variables.apply(flags::ignoring_case(command));
    let matches = command.try_get_matches_from_mut(words).map_err(|it| variables.blame(it));
    let matches = matches.expect("a valid command line");
    assert!(matches.contains_id("socket"));
    assert!(flags::doubts(&command, &matches, &variables, &|_, _| Vec::new()).is_empty());
}
