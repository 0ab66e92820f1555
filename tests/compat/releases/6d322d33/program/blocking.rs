//! Asks a real node for the new fields.

use std::time::Duration;

use distdb_client::{Client, Config, Error};
use distdb_protocol::ops::agents::AgentCounts;
use distdb_protocol::ops::request::op;
use distdb_protocol::ops::scan::Scan;
use distdb_protocol::ops::span::Span;

const MINUTE: Duration = Duration::from_secs(60);

pub fn run() -> Result<(), Error> {
    let client = Client::connect(Config::from_env()?.timeout(MINUTE))?;
    let agents: Option<AgentCounts> = client.call::<op::Status>(())?.agents;
    assert_eq!(agents, None);

    client.put("sum/a/key", "1")?;
    client.put("sum/b/key", "2")?;
    let first = checksum(&client, b"sum/a/", 0)?;
    let continued = checksum(&client, b"sum/b/", first)?;
    assert_ne!(continued, first);
    assert_eq!(continued, checksum(&client, b"sum/", 0)?);
    Ok(())
}

fn checksum(client: &Client, prefix: &[u8], initial: u32) -> Result<u32, Error> {
    let mut scan = Scan::new(Span::bytes(prefix, None, None));
    scan.checksum = Some(initial);
    let page = client.call::<op::Scan>(scan)?;
    Ok(page.checksum.expect("it was asked for"))
}
