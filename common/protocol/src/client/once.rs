//! All machines start a job, and only one runs it in each period.
//!
//! `once/NAME` is a lock. Its holder reads and writes two keys, whose values begin with the start
//! time of a period. The key `once/NAME` names the last period with a successful run, and
//! `once/NAME/tried` the last period with any run. Each write carries the lock's fencing token, so
//! it fails if another process has acquired the lock since.
//!
//! Most calls find the job done. So a caller reads `once/NAME` before it takes the lock, and such a
//! call writes nothing. Every other call decides again under the lock.

mod period;

use std::time::{Duration, SystemTime};

use humantime::{format_rfc3339_millis, parse_rfc3339};
use serde::de::IgnoredAny;

use crate::access::Right;
use crate::client::Error;
use crate::client::acquire::Acquire;
use crate::client::driver::{Driver, call, value_of};
use crate::client::once::period::LastRunPeriods;
use crate::key::Key;
use crate::ops::compare::Conditions;
use crate::ops::failure::Failure;
use crate::ops::keys::Put;
use crate::ops::name;
use crate::ops::permission::Permission;
use crate::ops::reply::{Get, ReplyLine};
use crate::ops::request::{Call, Request};
use crate::time::Time;
use crate::value::Value;

/// The longest period. The limit keeps additions to a clock from overflowing.
const PERIOD_MAX: Duration = Duration::from_hours(366 * 24);

/// One call of a job that must succeed once per period.
#[derive(Debug)]
pub struct Once {
    done_key: Key,
    tried_key: Key,
    period: Duration,
    called: SystemTime,
}

/// The holder of a job's lock.
#[derive(Debug)]
pub struct Holder {
    /// What the records show as the process that ran the job.
    pub name: Value,
    pub token: u64,
    /// The TTL of the lock's lease.
    pub ttl: Duration,
}

/// Whether a job must run.
#[derive(Debug)]
pub enum Decision {
    /// The job has succeeded in this period, as this record says.
    Done(String),
    /// The job must run, and its attempt is recorded.
    Due(Run),
}

/// A run of a job. It counts for its period only if it is completed.
#[derive(Debug)]
pub struct Run {
    done_key: Key,
    record: Value,
    holder: Holder,
}

/// Returns the name of the lock of the job `name`.
pub fn lock_name(name: &str) -> Result<Key, Error> {
    name::check(name)?;
    Ok(Key::try_from(&*format!("once/{name}")).expect("the name was checked"))
}

/// Returns all permissions for running the job whose lock is `lock`.
pub fn needs(lock: &Key) -> Vec<Permission> {
    vec![
        Permission::new([Right::Read, Right::Write, Right::Lock], lock.as_str()),
        Permission::to_change(format!("{lock}/tried")).in_folder(lock.as_str()),
    ]
}

impl Once {
    /// Describes a call of the job `name` at the time `called`, before any wait for its lock.
    pub fn new(name: &str, period: Duration, called: SystemTime) -> Result<Self, Error> {
        let done_key = lock_name(name)?;
        let tried_key = Key::try_from(&*format!("once/{name}/tried")).expect("a name is short");
        if !(Duration::from_millis(1)..=PERIOD_MAX).contains(&period) {
            return Err(Failure::bad_request("expected a period of 1 ms to one year").into());
        }
        Ok(Self { done_key, tried_key, period, called })
    }

    /// Returns the linearizable read to send before the lock is requested. It must bypass the
    /// client's session, and have the timeout of [`Acquire::request_timeout`].
    pub fn record_request(&self) -> Call {
        Call::new(Request::get(self.done_key.clone(), None)).needing(needs(&self.done_key))
    }

    /// Handles the outcome of [`Self::record_request`]. Returns the record if the job has succeeded
    /// in this period. After `None`, run `acquire`, and then [`Self::decide`].
    ///
    /// A failed read counts as a failed request of `acquire`, whose clock shows `now`. So an outage
    /// is waited out for as long as the wait for the lock allows.
    pub fn done_before_lock(
        &self,
        read: Result<ReplyLine<Get>, Error>,
        acquire: &mut Acquire,
        now: Time,
    ) -> Result<Option<String>, Error> {
        let done = match read {
            Ok(reply) => record_in(reply.result.expect("a success has a result"))?,
            Err(error) => return acquire.on_request_failed(now, error).map(|()| None),
        };
        let last = LastRunPeriods { done: period_start_in(&done), tried: None };
        let is_done = last.due(self.period, self.called, self.called).is_none();
        Ok(is_done.then(|| text_of(&done)))
    }

    /// Decides whether the job must run. `now` is when `holder` got the job's lock.
    pub async fn decide(
        self,
        driver: &mut impl Driver,
        holder: Holder,
        now: SystemTime,
    ) -> Result<Decision, Error> {
        let done = read(driver, &self.done_key).await?;
        let tried = read(driver, &self.tried_key).await?;
        let last = LastRunPeriods { done: period_start_in(&done), tried: period_start_in(&tried) };
        let Some(start) = last.due(self.period, self.called, now) else {
            return Ok(Decision::Done(text_of(&done)));
        };
        let start = format!("{} ", format_rfc3339_millis(start));
        let record = [start.as_bytes(), holder.name.as_bytes()].concat();
        let record = Value::try_from(record).expect("a holder's name is short");
        // Test that the job's success can be recorded, by rewriting the key with its old value.
        // Suppose permissions or the quota forbid that write. Without this test, the job would run,
        // go unrecorded, and run again at every call.
        holder.write(driver, self.done_key.clone(), done).await?;
        holder.write(driver, self.tried_key, record.clone()).await?;
        Ok(Decision::Due(Run { done_key: self.done_key, record, holder }))
    }
}

impl Run {
    /// Records that the job has succeeded. The caller must still have the lock.
    pub async fn complete(self, driver: &mut impl Driver) -> Result<(), Error> {
        self.holder.write(driver, self.done_key, self.record).await
    }
}

impl Holder {
    async fn write(&self, driver: &mut impl Driver, key: Key, value: Value) -> Result<(), Error> {
        let conditions = Conditions { fence: Some(self.token), ..Conditions::default() };
        let put = Request::Put(Put { conditions, ..Put::new(key, value) });
        driver.conclude::<IgnoredAny>(put, self.ttl).await.map(drop)
    }
}

async fn read(driver: &mut impl Driver, key: &Key) -> Result<Value, Error> {
    record_in(call(driver, Request::get(key.clone(), None)).await?)
}

/// Returns the value that was read, which is empty if the key is missing.
fn record_in(read: Get) -> Result<Value, Error> {
    read.item.map_or(Ok(Value::default()), value_of)
}

fn text_of(record: &Value) -> String {
    String::from_utf8_lossy(record.as_bytes()).into_owned()
}

fn period_start_in(record: &Value) -> Option<SystemTime> {
    parse_rfc3339(text_of(record).split(' ').next()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::client::driver::run_blocking;
    use crate::client::driver::scripted::{ScriptedDriver, item};
    use crate::ops::failure::ErrorCode;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_job_that_is_done_writes_nothing() {
        let record = "1970-01-01T09:30:00.000Z web2:2";
        let mut driver = ScriptedDriver::new([found(record), found(record)]);
        assert!(matches!(decide(&mut driver), Ok(Decision::Done(done)) if done == record));
        assert_eq!(writes(&driver), [""; 0]);
    }

    #[test]
    fn only_completing_a_run_records_its_period_as_done() {
        let reads = [found("old"), found("1970-01-01T09:30:00.000Z web2:2")];
        let mut driver = ScriptedDriver::new(reads.into_iter().chain(vec![json!({}); 3]));
        let Ok(Decision::Due(run)) = decide(&mut driver) else { panic!("the job is due") };
        let begun = ["once/n old", "once/n/tried 1970-01-01T09:30:00.000Z web1:1"];
        assert_eq!(writes(&driver), begun);
        run_blocking(run.complete(&mut driver)).unwrap();
        assert_eq!(writes(&driver)[2..], ["once/n 1970-01-01T09:30:00.000Z web1:1"]);
    }

    #[test]
    fn a_job_whose_success_could_not_be_recorded_is_not_due() {
        let mut driver = ScriptedDriver::new([found(""), found("")]);
        driver.answers.push_back(Err(Failure::new(ErrorCode::Quota, "full").into()));
        assert_eq!(decide(&mut driver).unwrap_err().code(), Some(ErrorCode::Quota));
    }

    #[test]
    fn bad_names_and_periods_are_refused() {
        for (name, period) in
            [("", HOUR), ("a/b", HOUR), ("n", Duration::ZERO), ("n", Duration::MAX)]
        {
            let error = Once::new(name, period, SystemTime::UNIX_EPOCH).unwrap_err();
            assert_eq!(error.code(), Some(ErrorCode::BadRequest));
        }
    }

    /// Decides a call of an hourly job at 10:00.
    fn decide(driver: &mut ScriptedDriver) -> Result<Decision, Error> {
        let now = SystemTime::UNIX_EPOCH + HOUR * 10;
        let name = Value::try_from(b"web1:1".to_vec()).unwrap();
        let holder = Holder { name, token: 7, ttl: HOUR };
        run_blocking(Once::new("n", HOUR, now)?.decide(driver, holder, now))
    }

    fn found(value: &str) -> Json {
        item("once/n", value)
    }

    /// Returns the key and value of each write, after checking that it is fenced.
    fn writes(driver: &ScriptedDriver) -> Vec<String> {
        let mut writes = Vec::new();
        for call in &driver.sent {
            if let Request::Put(put) = &call.request {
                assert_eq!(put.conditions.fence, Some(7));
                let value = String::from_utf8_lossy(put.value.as_bytes());
                writes.push(format!("{} {value}", put.key));
            }
        }
        writes
    }
}
