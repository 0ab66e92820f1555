//! Work queues.

use std::sync::Mutex;

use distdb_client::Take;
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::arguments::{Builder, Seconds, Value};
use crate::client::Client;
use crate::failure::Failure;
use crate::fence::Fence;
use crate::item::ItemOrigin;
use crate::runtime::{ProcessLocal, Runtime, lock};
use crate::task::Task;
use crate::worker::Worker;

/// A queue. It keeps no connection, so it works in a forked child as its client does.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Queue {
    client: Client,
    name: String,
    is_stopped: Mutex<ProcessLocal<watch::Sender<bool>>>,
}

impl Queue {
    pub(crate) fn new(client: Client, name: String) -> Result<Self, Failure> {
        client.rust_client().queue(&name)?;
        let is_stopped = Mutex::new(ProcessLocal::new(watch::Sender::new(false)));
        Ok(Self { client, name, is_stopped })
    }

    /// Returns the flag that stops this process's workers. A forked child gets a new one.
    fn stop_flag(&self) -> Result<watch::Sender<bool>, Failure> {
        let mut flag = lock(&self.is_stopped);
        if flag.is_inherited() {
            *flag = ProcessLocal::new(watch::Sender::new(false));
        }
        flag.get().cloned()
    }

    fn open(&self, py: Python<'_>, fence: Fence) -> PyResult<distdb_client::tokio::Queue> {
        let client = fence.apply(py, &self.client.rust_client())?;
        Ok(client.queue(&self.name).map_err(Failure::from)?)
    }
}

#[pymethods]
impl Queue {
    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<(Bound<'py, PyAny>, (String,))> {
        let open = Bound::new(py, self.client.clone())?.into_any().getattr("queue")?;
        Ok((open, (self.name.clone(),)))
    }

    fn __str__(&self) -> String {
        format!("{:?}", self.name)
    }

    /// Adds an item, and returns its id.
    ///
    /// With `once`, a push that is repeated with the same text within 24 hours adds nothing.
    /// `fence` is that of `Client.put`.
    #[pyo3(signature = (value, *, once=None, fence=Fence::Enclosing))]
    fn push(
        &self,
        py: Python<'_>,
        value: Value,
        once: Option<String>,
        fence: Fence,
    ) -> PyResult<Task> {
        let queue = self.open(py, fence)?;
        Task::spawn(py, async move {
            match once {
                Some(id) => queue.push_once(&id, value.0).await,
                None => queue.push(value.0).await,
            }
        })
    }

    /// Waits for the oldest free item, and returns it as an Item, for a `with` block.
    ///
    /// If this process dies, the item is free again after `ttl` seconds. An item gets `tries`
    /// tries. After a failure it rests for `retry_after` seconds, by default 1, doubling each time.
    /// With 0, it is free again at once.
    ///
    /// Raises Empty if there is no item within `wait` seconds. The client's next call continues in
    /// the same place in the line of idle workers, so a loop of such calls writes nothing.
    #[pyo3(signature = (*, ttl=10.0, wait=None, tries=5, retry_after=None))]
    fn take(
        &self,
        py: Python<'_>,
        ttl: f64,
        wait: Option<Seconds>,
        tries: u32,
        retry_after: Option<Seconds>,
    ) -> PyResult<Task> {
        let take = options(ttl, tries, retry_after)?.with(wait, |take, wait| take.wait(wait.0));
        let queue = self.open(py, Fence::Enclosing)?;
        let origin = ItemOrigin { queue: self.name.clone(), tries };
        let runtime = Runtime::current(py)?;
        Task::spawn(py, async move {
            let item = queue.take(take).await?.ok_or(Failure::Empty)?;
            Ok::<_, Failure>(origin.hand_over(runtime, item))
        })
    }

    /// Returns the state of one call of `work`.
    fn worker(
        &self,
        py: Python<'_>,
        ttl: f64,
        tries: u32,
        retry_after: Option<Seconds>,
    ) -> PyResult<Worker> {
        let take = options(ttl, tries, retry_after)?;
        let queue = self.open(py, Fence::Enclosing)?;
        let steps = queue.work_steps(take, self.stop_flag()?.subscribe()).map_err(Failure::from)?;
        Ok(Worker::new(steps, ItemOrigin { queue: self.name.clone(), tries }))
    }

    fn stop(&self) -> Result<(), Failure> {
        self.stop_flag()?.send_replace(true);
        Ok(())
    }
}

fn options(ttl: f64, tries: u32, retry_after: Option<Seconds>) -> PyResult<Take> {
    let take = Take::new().ttl(Seconds::to_duration(ttl)?).tries(tries);
    Ok(take.with(retry_after, |take, delay| take.retry_after(delay.0)))
}
