//! Puts, watches and holds a lock, and kills the leader meanwhile. Its arguments are the leader's
//! process id and the sockets of all nodes.

use std::process::Command;

use distdb_client::{Client, Config, Put, Watch};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let leader = arguments.next().ok_or("no process id")?;
    let client = Client::connect(Config::new(arguments))?;
    let lock = client.lock("job")?;
    let mut watcher = client.watch(Watch::key("count"))?;
    for count in (1..=100).map(|count| count.to_string()) {
        if count == "50" {
            assert!(Command::new("kill").args(["-9", &leader]).status()?.success());
        }
        client.write(Put::new("count", count.as_str()).fence(lock.token()))?;
        let changes = watcher.next().ok_or("the watch has ended")??;
        let values: Vec<_> = changes.events.iter().map(|event| event.text()).collect();
        assert_eq!(values, [Some(count.as_str())]);
    }
    Ok(lock.unlock()?)
}
