//! Keeps a copy of the keys below a prefix in raft mode, and prints it after each change.
//!
//! ```sh
//! cargo run -p distdb-client --example config_watcher config/
//! ```

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::collections::BTreeMap;

use distdb_client::{Client, Config, Error, ErrorCode, Watch};

fn main() -> Result<(), Error> {
    let prefix = std::env::args().nth(1).unwrap_or_else(|| "config/".to_owned());
    let client = Client::connect(Config::from_env()?)?;
    loop {
        match follow(&client, &prefix) {
            // The changes that the watch missed have been compacted, so read all keys again.
            Err(error) if error.code() == Some(ErrorCode::Compacted) => {}
            outcome => return outcome,
        }
    }
}

fn follow(client: &Client, prefix: &str) -> Result<(), Error> {
    let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    let list = client.list(prefix)?;
    let watch = Watch::prefix(prefix).from(list.revision() + 1);
    let pairs = list.map(|entry| entry.map(|entry| (entry.key, text(&entry.value))));
    let mut config: BTreeMap<_, _> = pairs.collect::<Result<_, _>>()?;
    println!("{config:?}");
    for changes in client.watch(watch)? {
        // A transaction's changes arrive in one batch, so a half-applied state is never printed.
        for event in changes?.events {
            match event.value {
                Some(value) => config.insert(event.key, text(&value)),
                None => config.remove(&event.key),
            };
        }
        println!("{config:?}");
    }
    Ok(())
}
