//! Work queues.

use distdb_client::Take;
use pyo3::prelude::*;

use crate::arguments::{Builder, Seconds, Value};
use crate::client::Client;
use crate::failure::Failure;
use crate::fence::Fence;
use crate::guard::{Held, NewGuard};
use crate::runtime::Runtime;
use crate::task::Task;

/// A queue. It keeps only its name, so it works in a forked child as its client does.
#[pyclass(frozen, module = "distdb._native")]
pub(crate) struct Queue {
    client: Client,
    name: String,
}

impl Queue {
    pub(crate) fn new(client: Client, name: String) -> Result<Self, Failure> {
        client.rust_client().queue(&name)?;
        Ok(Self { client, name })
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
    /// tries, and after a failure it rests for `retry_after` seconds. Raises Empty if there is no
    /// item within `wait` seconds.
    #[pyo3(signature = (*, ttl=10.0, wait=None, tries=5, retry_after=None))]
    fn take(
        &self,
        py: Python<'_>,
        ttl: f64,
        wait: Option<Seconds>,
        tries: u32,
        retry_after: Option<Seconds>,
    ) -> PyResult<Task> {
        let take = Take::new()
            .ttl(Seconds::to_duration(ttl)?)
            .tries(tries)
            .with(wait, |take, wait| take.wait(wait.0))
            .with(retry_after, |take, delay| take.retry_after(delay.0));
        let queue = self.open(py, Fence::Enclosing)?;
        let runtime = Runtime::current(py)?;
        Task::spawn(py, async move {
            let item = queue.take(take).await?.ok_or(Failure::Empty)?;
            let details = ((item.id().to_owned(), item.attempt()), item.value().to_vec());
            Ok::<_, Failure>((NewGuard::new(runtime, Held::Item(item)), details))
        })
    }
}
