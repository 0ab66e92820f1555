//! Takes part in an election, and does the leader's work once a second while it leads.
//!
//! ```sh
//! cargo run -p distdb-client --example leader_election web1
//! ```

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::time::Duration;

use distdb_client::{Client, Config, Error, Lock};

fn main() -> Result<(), Error> {
    let name = std::env::args().nth(1).unwrap_or_else(|| std::process::id().to_string());
    let client = Client::connect(Config::from_env()?)?;
    loop {
        let leadership =
            client.lock(Lock::election("primary", &name).ttl(Duration::from_secs(5)))?;
        println!("{name} leads with token {}", leadership.token());
        let reason = loop {
            // The cluster refuses a write of the guard's client once there is a newer leader.
            if let Err(error) = leadership.client().put("worker", &name) {
                break error;
            }
            if let Some(error) = leadership.wait_lost(Duration::from_secs(1)) {
                break error;
            }
        };
        println!("{name} has stopped leading: {reason}");
    }
}
