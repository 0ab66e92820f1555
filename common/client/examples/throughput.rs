//! Prints the puts per second of one tokio client, or of 64 blocking connections. `make bench`
//! compares the two.
//!
//! ```sh
//! cargo run --release -p distdb-client --features tokio --example throughput tokio 3
//! ```

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

use std::time::{Duration, Instant};

use distdb_client::{Client, Config, Error};

/// The number of requests in flight, for both the tokio and the blocking client.
const WRITERS: usize = 64;

const VALUE: [u8; 256] = [b'v'; 256];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let is_blocking = arguments.next().is_some_and(|driver| driver == "blocking");
    let seconds: u64 = arguments.next().map_or(Ok(3), |seconds| seconds.parse())?;
    let config = Config::from_env()?;
    let end = Instant::now() + Duration::from_secs(seconds);
    let counts = if is_blocking { blocking(&config, end) } else { multiplexed(config, end) };
    println!("{}", counts.into_iter().sum::<Result<u64, _>>()? / seconds.max(1));
    Ok(())
}

fn blocking(config: &Config, end: Instant) -> Vec<Result<u64, Error>> {
    let write = |writer| {
        let client = Client::connect(config.clone())?;
        let mut count = 0;
        while Instant::now() < end {
            client.put(&key(writer, count), VALUE)?;
            count += 1;
        }
        Ok(count)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        threads.into_iter().map(|thread| thread.join().expect("it does not panic")).collect()
    })
}

#[tokio::main(flavor = "current_thread")]
async fn multiplexed(config: Config, end: Instant) -> Vec<Result<u64, Error>> {
    let client = distdb_client::tokio::Client::new(config);
    let write = |writer| {
        let client = client.clone();
        let mut count = 0;
        async move {
            while Instant::now() < end {
                client.put(&key(writer, count), VALUE).await?;
                count += 1;
            }
            Ok(count)
        }
    };
    (0..WRITERS).map(write).collect::<tokio::task::JoinSet<_>>().join_all().await
}

fn key(writer: usize, count: u64) -> String {
    format!("bench/{writer}/{}", count % 150)
}
