//! Keeps a copy of the keys below a prefix in raft mode, and prints it after each change.
//!
//! ```sh
//! cargo run -p distdb-client --example config_watcher config/
//! ```

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::collections::BTreeMap;
use std::time::Duration;

use distdb_client::{Client, Config, Error};

fn main() -> Result<(), Error> {
    let prefix = std::env::args().nth(1).unwrap_or_else(|| "config/".to_owned());
    let mut config = Client::connect(Config::from_env()?)?.follow(&prefix)?;
    loop {
        // A snapshot has all changes of a transaction or none, so no half-applied state is printed.
        let entries = config.snapshot().entries;
        let texts = entries.iter().map(|(key, entry)| (key, String::from_utf8_lossy(&entry.value)));
        println!("{:?}", texts.collect::<BTreeMap<_, _>>());
        if let Err(reason) = config.check() {
            println!("this may be out of date: {reason}");
        }
        config.wait_changed(Duration::MAX);
    }
}
