//! The operations of a client.

#![expect(clippy::too_many_arguments, reason = "these are Python's keyword arguments")]

use std::ffi::OsString;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use distdb_client::protocol::request::Call;
use distdb_client::tokio as library;
use distdb_client::{Config, Error, Follow, Lock, Once, Range, Service, Txn, Watch};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyType;
use serde_json::value::RawValue;

use crate::arguments::{Builder, Keys, Lease, PutOptions, Seconds, Sockets, Value};
use crate::blocks::{Caller, Claim, OwnBlocks};
use crate::failure::Failure;
use crate::fence::{Fence, enclosing_fences};
use crate::follower::Follower;
use crate::guard::{Held, NewGuard};
use crate::log;
use crate::queue::Queue;
use crate::registration::{NewRegistration, superseding_own};
use crate::results::{Entries, ToPython};
use crate::runtime::{ProcessLocal, Runtime, lock};
use crate::stream::Stream;
use crate::task::Task;
use crate::txn::{self, Compare, Op};

/// A client whose operations return tasks.
#[pyclass(frozen, module = "distdb._native")]
#[derive(Clone)]
pub(crate) struct Client {
    config: Config,
    /// What the program has passed to the constructor, for `pickle`.
    arguments: Arc<Arguments>,
    timeout: Duration,
    /// Who is going to wait for a lock through this clone.
    caller: Option<Caller>,
    /// The library's client, which the first request creates. A forked child creates another, with
    /// its own connection and request ids.
    shared: Arc<Mutex<Option<ProcessLocal<library::Client>>>>,
}

struct Arguments {
    sockets: Option<Vec<OsString>>,
    session: bool,
    daemon_user: Option<String>,
}

impl Client {
    pub(crate) fn rust_client(&self) -> library::Client {
        let mut shared = lock(&self.shared);
        if let Some(Ok(client)) = shared.as_ref().map(ProcessLocal::get) {
            return client.with_timeout(self.timeout);
        }
        let client = library::Client::new(self.config.clone());
        *shared = Some(ProcessLocal::new(client.clone()));
        client.with_timeout(self.timeout)
    }

    fn start<T, F>(&self, py: Python<'_>, work: impl FnOnce(library::Client) -> F) -> PyResult<Task>
    where
        T: ToPython + Send,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Task::spawn(py, work(self.rust_client()))
    }

    fn start_write<T, F>(
        &self,
        py: Python<'_>,
        fence: Fence,
        work: impl FnOnce(library::Client) -> F,
    ) -> PyResult<Task>
    where
        T: ToPython + Send,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Task::spawn(py, work(fence.apply(py, &self.rust_client())?))
    }

    /// Returns the caller's blocks that would keep `claim` waiting, unless `wait` is a limit.
    fn own_blocks(
        &self,
        py: Python<'_>,
        claim: &Claim,
        wait: Option<&Seconds>,
    ) -> PyResult<OwnBlocks> {
        Ok(match self.caller.filter(|_| wait.is_none_or(Seconds::is_endless)) {
            Some(caller) => OwnBlocks::excluding(claim, caller, &enclosing_fences(py)?),
            None => OwnBlocks::default(),
        })
    }

    fn acquire(
        &self,
        py: Python<'_>,
        lock: Lock,
        claim: Claim,
        ttl: f64,
        wait: Option<Seconds>,
    ) -> PyResult<Task> {
        let own_blocks = self.own_blocks(py, &claim, wait.as_ref())?;
        let lock = lock.ttl(Seconds::to_duration(ttl)?).with(wait, |lock, wait| lock.wait(wait.0));
        let runtime = Runtime::current(py)?;
        let client = self.rust_client();
        Task::spawn(py, async move {
            own_blocks.refuse_deadlock(&client).await?;
            let lock = client.lock(lock).await?;
            client.remember_cluster().await;
            let token = lock.token();
            Ok::<_, Failure>((NewGuard::of_claim(runtime, Held::Lock(lock), Some(claim)), token))
        })
    }
}

#[pymethods]
impl Client {
    #[new]
    fn new(
        socket: Option<Sockets>,
        timeout: Seconds,
        session: bool,
        daemon_user: Option<String>,
    ) -> Result<Self, Failure> {
        let sockets = socket.as_ref().map(|sockets| sockets.0.iter().map(Into::into).collect());
        let config = socket
            .map_or_else(Config::from_env, |sockets| Ok(Config::new(sockets.0)))?
            .timeout(timeout.0)
            .on_connection(log::on_connection)
            .with_flag(session, Config::session)
            .with(daemon_user.as_deref(), Config::daemon_user);
        let arguments = Arc::new(Arguments { sockets, session, daemon_user });
        Ok(Self { config, arguments, timeout: timeout.0, caller: None, shared: Arc::default() })
    }

    fn __reduce__<'py>(
        &self,
        py: Python<'py>,
    ) -> PyResult<(Bound<'py, PyType>, Bound<'py, PyAny>)> {
        let Arguments { sockets, session, daemon_user } = &*self.arguments;
        let arguments =
            (sockets.clone(), self.timeout.as_secs_f64(), *session, daemon_user.clone());
        Ok((py.get_type::<Self>(), arguments.into_bound_py_any(py)?))
    }

    fn __str__(&self) -> String {
        format!("sockets={:?} timeout={}", self.config.sockets(), self.timeout.as_secs_f64())
    }

    /// Returns a clone that refuses to wait for a lock which the calling code itself holds. The
    /// arguments are the ids of the greenlet and of the task that are going to wait.
    fn called_by(&self, greenlet: Option<usize>, task: Option<usize>) -> Self {
        Self { caller: Some(Caller::new(greenlet, task)), ..self.clone() }
    }

    fn with_timeout(&self, timeout: Seconds) -> Self {
        Self { timeout: timeout.0, ..self.clone() }
    }

    fn close(&self) {
        *lock(&self.shared) = None;
    }

    /// Returns the Entry of `key`, or None if the key does not exist.
    fn get(&self, py: Python<'_>, key: String) -> PyResult<Task> {
        self.start(py, |client| async move { client.get(&key).await })
    }

    /// Stores `value`, which is str or bytes, and returns the revision of the write.
    ///
    /// Raises ConditionFailed if the key exists despite `if_absent`, or was not last written at
    /// `if_revision`. The key is removed when `lease` ends, or after `ttl` seconds. With `once`, a
    /// write that is repeated with the same text within 24 hours is not applied again.
    ///
    /// Raises Fenced if the lock or the item of an enclosing `with` block, or of the distdbctl job
    /// that runs this program, has passed on. A token as `fence` takes the place of that lock, and
    /// `fence=None` writes without any fence.
    #[pyo3(signature = (
        key, value, *, if_absent=false, if_revision=None, fence=Fence::Enclosing, lease=None,
        ttl=None, once=None
    ))]
    fn put(
        &self,
        py: Python<'_>,
        key: String,
        value: Value,
        if_absent: bool,
        if_revision: Option<u64>,
        fence: Fence,
        lease: Option<Lease>,
        ttl: Option<Seconds>,
        once: Option<String>,
    ) -> PyResult<Task> {
        let previous = false;
        let token = fence.token();
        let options = PutOptions { if_absent, if_revision, token, lease, ttl, once, previous };
        let put = options.put(&key, value);
        self.start_write(py, fence, |client| async move { Ok(client.write(put).await?.revision) })
    }

    /// Stores `value` as `put` does, and returns the bytes that it has replaced, or None.
    #[pyo3(signature = (
        key, value, *, if_revision=None, fence=Fence::Enclosing, lease=None, ttl=None, once=None
    ))]
    fn swap(
        &self,
        py: Python<'_>,
        key: String,
        value: Value,
        if_revision: Option<u64>,
        fence: Fence,
        lease: Option<Lease>,
        ttl: Option<Seconds>,
        once: Option<String>,
    ) -> PyResult<Task> {
        let token = fence.token();
        let options =
            PutOptions { if_absent: false, if_revision, token, lease, ttl, once, previous: true };
        let put = options.put(&key, value);
        self.start_write(py, fence, |client| async move { Ok(client.write(put).await?.previous) })
    }

    /// Removes `key`, and returns whether it existed. `fence` is that of `put`.
    #[pyo3(signature = (key, *, fence=Fence::Enclosing))]
    fn delete(&self, py: Python<'_>, key: String, fence: Fence) -> PyResult<Task> {
        self.start_write(py, fence, |client| async move {
            match fence.token() {
                Some(token) => client.delete_fenced(&key, token).await,
                None => client.delete(&key).await,
            }
        })
    }

    /// Removes the keys that begin with `prefix`, and returns their number.
    ///
    /// Refuses "" and "/", which usually come from an empty variable. Also refuses a prefix such as
    /// "users/1" if it matches keys in a folder with a longer name, such as "users/10/".
    #[pyo3(signature = (prefix, *, fence=Fence::Enclosing))]
    fn delete_prefix(&self, py: Python<'_>, prefix: String, fence: Fence) -> PyResult<Task> {
        self.start_write(py, fence, |client| async move { client.delete_prefix(&prefix).await })
    }

    /// Removes the keys in raft mode from `start` up to, but not including, `end`, and returns
    /// their number. Refuses an empty `start` or `end`, and a range with a key of another mode.
    #[pyo3(signature = (start, end, *, fence=Fence::Enclosing))]
    fn delete_range(
        &self,
        py: Python<'_>,
        start: String,
        end: String,
        fence: Fence,
    ) -> PyResult<Task> {
        self.start_write(py, fence, |client| async move { client.delete_range(&start, &end).await })
    }

    /// Removes all keys, and returns their number. Fails, and removes nothing, if the cluster uses
    /// several replication modes, as when one prefix is in causal mode.
    #[pyo3(signature = (*, fence=Fence::Enclosing))]
    fn delete_all(&self, py: Python<'_>, fence: Fence) -> PyResult<Task> {
        self.start_write(py, fence, |client| async move { client.delete_all().await })
    }

    /// Adds `delta` to the integer under `key`, and returns the new value. A missing key is 0.
    ///
    /// `fence` and `once` are those of `put`. A repeat with `once` returns the first result.
    #[pyo3(signature = (key, delta=1, *, fence=Fence::Enclosing, once=None))]
    fn incr(
        &self,
        py: Python<'_>,
        key: String,
        delta: i64,
        fence: Fence,
        once: Option<String>,
    ) -> PyResult<Task> {
        self.start_write(py, fence, |client| async move {
            match once {
                Some(id) => client.incr_once(&id, &key, delta).await,
                None => client.incr(&key, delta).await,
            }
        })
    }

    /// Returns the Entries whose keys begin with `prefix`, in the order of the keys.
    ///
    /// `between=(start, end)` selects the keys from start up to, but not including, end. A `limit`
    /// of 0 is none. `at` reads a past revision. `stale` reads the node's own copy, which needs no
    /// quorum but may be out of date.
    ///
    /// Raises Denied if the user may read only a part of the keys. With `partial`, it returns that
    /// part. The result's `omitted` says what is left out.
    #[pyo3(signature = (
        prefix=None, *, between=None, limit=0, keys_only=false, at=None, stale=false, partial=false
    ))]
    fn list(
        &self,
        py: Python<'_>,
        prefix: Option<String>,
        between: Option<(String, String)>,
        limit: u64,
        keys_only: bool,
        at: Option<u64>,
        stale: bool,
        partial: bool,
    ) -> PyResult<Task> {
        let range = match (prefix, between) {
            (prefix, None) => Range::prefix(&prefix.unwrap_or_default()),
            (None, Some((start, end))) => Range::between(&start, &end),
            (Some(_), Some(_)) => return Err(PyTypeError::new_err("give prefix or between")),
        };
        let range = range
            .limit(limit)
            .with_flag(keys_only, Range::keys_only)
            .with(at, Range::at)
            .with_flag(stale, Range::stale)
            .with_flag(partial, Range::partial);
        self.start(py, |client| async move {
            let list = client.list(range).await?;
            let revision = list.revision();
            let omitted = list.omitted().cloned();
            Ok(Entries { entries: list.collect().await?, revision, more: false, omitted })
        })
    }

    /// Applies the operations `then` if all conditions `when` hold, and otherwise `otherwise`, in
    /// one atomic step. Returns a TxnResult, which is true if the conditions held.
    ///
    /// Raises Fenced as `put` does, and then applies neither. `once` is that of `put`; a repeat
    /// returns the first result.
    #[pyo3(signature = (
        *, when=Vec::new(), then=Vec::new(), otherwise=Vec::new(), fence=Fence::Enclosing,
        once=None
    ))]
    fn txn(
        &self,
        py: Python<'_>,
        when: Vec<Compare>,
        then: Vec<Op>,
        otherwise: Vec<Op>,
        fence: Fence,
        once: Option<String>,
    ) -> PyResult<Task> {
        let txn = txn::build(when, then, otherwise)
            .with(fence.token(), Txn::fence)
            .with(once.as_deref(), Txn::once);
        self.start_write(py, fence, |client| async move { client.txn(txn).await })
    }

    /// Begins a Watch of one `key`, of a `prefix`, or of the keys `between=(start, end)`.
    ///
    /// A `key` that ends in a slash stands for all keys below it.
    ///
    /// It yields every change from now on, or from the revision `start`. To miss nothing after a
    /// `list`, start at the list's revision plus one. With `previous`, events have the old value.
    ///
    /// Raises Denied if the user may read only a part of the keys, and so does a running watch when
    /// the user loses a part. With `partial`, it yields the changes of the readable part.
    #[pyo3(signature = (
        key=None, *, prefix=None, between=None, start=None, previous=false, partial=false
    ))]
    fn watch(
        &self,
        py: Python<'_>,
        key: Option<String>,
        prefix: Option<String>,
        between: Option<(String, String)>,
        start: Option<u64>,
        previous: bool,
        partial: bool,
    ) -> PyResult<Task> {
        let (watch, subject) = match Keys::of(key, prefix, between)? {
            Keys::One(key) => (Watch::key(&key), format!("key={key:?}")),
            Keys::Prefix(prefix) => (Watch::prefix(&prefix), format!("prefix={prefix:?}")),
            Keys::Between(start, end) => {
                (Watch::between(&start, &end), format!("between=({start:?}, {end:?})"))
            }
        };
        let watch = watch
            .with(start, Watch::from)
            .with_flag(previous, Watch::previous)
            .with_flag(partial, Watch::partial);
        let client = self.rust_client();
        Task::spawn_watch(
            py,
            async move { Ok(Stream::of_watcher(client.watch(watch).await?, subject)) },
        )
    }

    /// Loads the keys that begin with `prefix`, and returns a Follower: a read-only mapping from
    /// whole keys to entries, which stays current.
    ///
    /// Raises Denied if the user may read only a part of the prefix, unless `partial` accepts that
    /// part. If the user loses a part later, the follower drops it, and its snapshot says so.
    ///
    /// With `wait`, an outage raises nothing: after so many seconds, which may be 0, the call
    /// returns a follower that is empty and not current, and loads the keys when it can. Its
    /// `check()` raises the reason.
    #[pyo3(signature = (prefix, *, wait=None, partial=false))]
    fn follow(
        &self,
        py: Python<'_>,
        prefix: String,
        wait: Option<Seconds>,
        partial: bool,
    ) -> PyResult<Task> {
        let options = Follow::prefix(&prefix)
            .with_flag(partial, Follow::partial)
            .with(wait, |options, wait| options.wait(wait.0));
        Follower::start(py, self.clone(), prefix, options)
    }

    /// Creates a Lease, and renews it until it is released.
    ///
    /// If this process dies, or Python collects the Lease, the keys that are attached to it go
    /// within `ttl` seconds.
    #[pyo3(signature = (ttl=10.0))]
    fn lease(&self, py: Python<'_>, ttl: f64) -> PyResult<Task> {
        let ttl = Seconds::to_duration(ttl)?;
        let runtime = Runtime::current(py)?;
        self.start(py, |client| async move {
            Ok(NewGuard::new(runtime, Held::Lease(client.lease(ttl).await?)))
        })
    }

    /// Waits for the lock `name`, and returns it as a Lock, for a `with` block.
    ///
    /// It is the same lock as that of `distdbctl lock`. If this process dies, the lock is free
    /// after `ttl` seconds. Raises Busy if it is not granted within `wait` seconds. All who ask for
    /// a `shared` lock can hold it together; with `slots`, so many can.
    ///
    /// Each block needs its own call. The lock is not reentrant: without `wait`, a call inside the
    /// caller's own block for that lock raises an Error, instead of waiting for ever.
    #[pyo3(signature = (name, ttl=10.0, wait=None, *, shared=false, slots=None))]
    fn lock(
        &self,
        py: Python<'_>,
        name: String,
        ttl: f64,
        wait: Option<Seconds>,
        shared: bool,
        slots: Option<u32>,
    ) -> PyResult<Task> {
        if shared && slots.is_some() {
            return Err(PyTypeError::new_err("give shared or slots, not both"));
        }
        let lock = Lock::new(&name).with_flag(shared, Lock::shared).with(slots, Lock::slots);
        let is_exclusive = !shared && slots.is_none_or(|slots| slots == 1);
        self.acquire(py, lock, Claim { name, is_exclusive }, ttl, wait)
    }

    /// Waits to become the leader of the election `name`, and returns the leadership as a Lock.
    ///
    /// While this client leads, `leader` and `observe` show `value`. `ttl` and `wait` are those of
    /// `lock`.
    #[pyo3(signature = (name, value, ttl=10.0, wait=None))]
    fn elect(
        &self,
        py: Python<'_>,
        name: String,
        value: Value,
        ttl: f64,
        wait: Option<Seconds>,
    ) -> PyResult<Task> {
        let lock = Lock::election(&name, value.0);
        self.acquire(py, lock, Claim { name, is_exclusive: true }, ttl, wait)
    }

    /// Returns the bytes that the leader of the election `name` has published, or None if nobody
    /// leads.
    fn leader(&self, py: Python<'_>, name: String) -> PyResult<Task> {
        self.start(py, |client| async move { client.leader(&name).await })
    }

    /// Returns an Observer, which yields the Leader of the election `name` now and after each
    /// change, or None while nobody leads.
    fn observe(&self, py: Python<'_>, name: String) -> PyResult<Task> {
        self.start(py, |client| async move {
            Ok(Stream::of_observer(client.observe(&name).await?, format!("{name:?}")))
        })
    }

    /// Registers `address` as an instance of `service`, and returns a Registration.
    ///
    /// It lasts until its `release()`, the end of its `with` block, the exit, or until this process
    /// registers the same instance again. It needs no reference.
    ///
    /// The entry is that of `distdbctl register`, and distdb-dns serves it. The `instance` is by
    /// default the node's name. If this process dies, the entry goes after `ttl` seconds.
    #[pyo3(signature = (service, address, instance=None, *, ttl=10.0))]
    fn register(
        &self,
        py: Python<'_>,
        service: String,
        address: String,
        instance: Option<String>,
        ttl: f64,
    ) -> PyResult<Task> {
        let service = Service::new(&service)
            .ttl(Seconds::to_duration(ttl)?)
            .with(instance.as_deref(), Service::instance);
        let service = superseding_own(py, service);
        let runtime = Runtime::current(py)?;
        self.start(py, |client| async move {
            Ok(NewRegistration::new(runtime, client.register(service, &address).await?))
        })
    }

    /// Returns a Run of the job `name`, for a `with` block. Raises AlreadyDone if the job has
    /// already succeeded in this `period` of seconds.
    ///
    /// It excludes `distdbctl once` of the same name, and waits while another client runs the job.
    /// `ttl` and `wait` are those of `lock`.
    #[pyo3(signature = (name, period, ttl=10.0, wait=None))]
    fn once(
        &self,
        py: Python<'_>,
        name: String,
        period: Seconds,
        ttl: f64,
        wait: Option<Seconds>,
    ) -> PyResult<Task> {
        let claim = Claim { name: format!("once/{name}"), is_exclusive: true };
        let own_blocks = self.own_blocks(py, &claim, wait.as_ref())?;
        let once = Once::new(&name)
            .ttl(Seconds::to_duration(ttl)?)
            .with(wait, |once, wait| once.wait(wait.0));
        let runtime = Runtime::current(py)?;
        let client = self.rust_client();
        Task::spawn(py, async move {
            own_blocks.refuse_deadlock(&client).await?;
            let run = client.once(once, period.0).await?.ok_or(Failure::AlreadyDone)?;
            client.remember_cluster().await;
            let token = run.token();
            Ok::<_, Failure>((NewGuard::of_claim(runtime, Held::Once(run), Some(claim)), token))
        })
    }

    fn queue(&self, name: String) -> Result<Queue, Failure> {
        Queue::new(self.clone(), name)
    }

    /// Sends a request that is given as JSON, and returns the JSON of its result.
    fn call(&self, py: Python<'_>, line: String, is_fenced: bool) -> PyResult<Task> {
        let timeout = self.timeout;
        let fence = if is_fenced { Fence::Enclosing } else { Fence::Off };
        self.start_write(py, fence, |client| async move {
            let call = Call::parse(line.as_bytes()).map_err(|error| error.failure)?;
            if call.request.is_watch() {
                let refusal = distdb_client::protocol::failure::Failure::bad_request;
                return Err(refusal("use the method watch to begin a watch").into());
            }
            let client = client.with_timeout(call.timeout.unwrap_or(timeout));
            let result = client.request::<Box<RawValue>>(call).await?.0.result;
            Ok(result.as_deref().map_or("null", RawValue::get).to_owned())
        })
    }
}
