//! The life of one instance of a service. It migrates its data under a lock, registers its address,
//! follows its feature flags, and takes part in an election. It stops once the flag `stop` exists.
//!
//! ```sh
//! cargo run -p distdb-client --features tokio --example web_service a 192.0.2.1:80
//! distdbctl put flags/greeting hi
//! ```

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::convert::Infallible;

use distdb_client::tokio::{Client, Follower};
use distdb_client::{Config, Error, Lock, Service};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut arguments = std::env::args().skip(1);
    let instance = arguments.next().unwrap_or_else(|| "a".to_owned());
    let address = arguments.next().unwrap_or_else(|| "192.0.2.1:80".to_owned());
    let client = Client::connect(Config::from_env()?).await?;
    let flags = client.follow("flags/").await?;
    migrate(&client).await?;
    let registration = client.register(Service::new("web").instance(&instance), &address).await?;
    println!("registered as {}", registration.key());
    tokio::select! {
        () = serve(flags) => {}
        Err(error) = campaign(&client, &instance) => return Err(error),
    }
    registration.close().await
}

/// Upgrades the schema, if no other instance has done that.
async fn migrate(client: &Client) -> Result<(), Error> {
    let lock = client.lock("migration").await?;
    if client.get("schema").await?.is_none() {
        // The token makes the cluster refuse this write if the lock has had a later holder.
        lock.client().put("schema", "2").await?;
        println!("migrated");
    }
    lock.unlock().await
}

/// Stands for the service's real work. Reading a flag sends no request, so it works in an outage.
async fn serve(mut flags: Follower) {
    while flags.get("flags/stop").is_none() {
        let greeting = flags.get("flags/greeting");
        let greeting = greeting.as_ref().and_then(|entry| entry.text()).unwrap_or("hello");
        let note = if flags.is_current() { "" } else { " (the flags may be out of date)" };
        println!("greeting: {greeting}{note}");
        flags.changed().await;
    }
}

/// Leads whenever this instance is elected. Dropping the future resigns.
async fn campaign(client: &Client, instance: &str) -> Result<Infallible, Error> {
    loop {
        let leadership = client.lock(Lock::election("primary", instance)).await?;
        println!("leading");
        println!("not leading any more: {}", leadership.lost().await);
    }
}
