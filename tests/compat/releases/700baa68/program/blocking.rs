//! Asks a real node for the new fields.

use std::time::Duration;

use distdb_client::{Client, Config, Error};
use distdb_protocol::ops::request::op;
use distdb_protocol::ops::status::{ClockSetBack, HistoryLimits};

const MINUTE: Duration = Duration::from_secs(60);

pub fn run() -> Result<(), Error> {
    let client = Client::connect(Config::from_env()?.timeout(MINUTE))?;
    client.put("key", "value")?;
    let status = client.call::<op::Status>(())?;
    let set_back: Option<ClockSetBack> = status.clock_set_back;
    assert_eq!(set_back, None);
    let limits: Option<HistoryLimits> = status.history_limits;
    assert_eq!(limits, None);
    Ok(())
}
