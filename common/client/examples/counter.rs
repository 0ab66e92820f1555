//! Increments a counter from 64 tasks over one connection. Each increment is applied exactly once,
//! even if the leader fails.
//!
//! ```sh
//! cargo run -p distdb-client --features tokio --example counter visits 1000
//! ```

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::error::Error;
use std::time::Instant;

use distdb_client::Config;
use distdb_client::tokio::Client;
use tokio::task::JoinSet;

const TASKS: usize = 64;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let key = arguments.next().unwrap_or_else(|| "visits".to_owned());
    let count: usize = arguments.next().map_or(Ok(1_000), |count| count.parse())?;
    let client = Client::connect(Config::from_env()?).await?;
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let client = client.clone();
        let key = key.clone();
        tasks.spawn(async move {
            for _ in (task..count).step_by(TASKS) {
                client.incr(&key, 1).await?;
            }
            Ok::<(), distdb_client::Error>(())
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let sum = client.incr(&key, 0).await?;
    println!("{key} is {sum}, after {count} increments in {:.0?}", began.elapsed());
    Ok(())
}
