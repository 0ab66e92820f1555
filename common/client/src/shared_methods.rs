//! The methods that send a single request, defined once for both clients.

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::Driver;
use distdb_protocol::client::prefix::{NeighbourSearch, folder_of, key_of_other_mode};
use distdb_protocol::client::session::{self, Seen};
use distdb_protocol::modes::end_of;
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::span::Span;

use crate::key_value::invalid;

/// Defines `get`, `put` and the other one-request methods once for both the blocking and the tokio
/// client. Invoke it inside an `impl` that has the methods `request`, `refuse_ambiguous` and
/// `refuse_other_modes`: `methods!(;)` generates blocking methods, and `methods!(async; .await)`
/// async ones.
macro_rules! methods {
    ($($async:ident)?; $($await:tt)*) => {
        /// Returns the entry for `key`, or `None` if the key does not exist.
        ///
        /// In raft mode, the read sees every write that was confirmed before it began, unless the
        /// client has a [session](crate::Config::session). In causal mode, check
        /// the entry's [`conflict`](crate::Entry::conflict) for concurrent values.
        pub $($async)? fn get(&self, key: &str) -> Result<Option<crate::Entry>, Error> {
            let request = Request::get(crate::key_value::to_key(key)?, None);
            Ok(crate::Entry::of_get(self.request_result(request)$($await)*?))
        }

        /// Stores `value` under `key`, and returns the revision of the write.
        pub $($async)? fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64, Error> {
            Ok(self.write(crate::Put::new(key, value))$($await)*?.revision)
        }

        /// Stores a value with the conditions and options of a [`Put`](crate::Put).
        pub $($async)? fn write(&self, put: crate::Put) -> Result<crate::Written, Error> {
            let (reply, _) = self.request(put.into_call()?)$($await)*?;
            Ok(crate::Written::of(crate::shared_methods::result(reply)))
        }

        /// Removes `key`, and returns whether it existed.
        pub $($async)? fn delete(&self, key: &str) -> Result<bool, Error> {
            let request = Request::delete(Selection::Key(crate::key_value::to_key(key)?));
            Ok(self.request_result::<reply::Delete>(request)$($await)*?.deleted > 0)
        }

        /// Removes `key` under the protection of a fencing token, and returns whether it existed.
        ///
        /// # Errors
        ///
        /// Fails without removing the key if the lock has passed from the holder of `token` to a
        /// later holder.
        pub $($async)? fn delete_fenced(&self, key: &str, token: u64) -> Result<bool, Error> {
            let mut delete = Delete::new(Selection::Key(crate::key_value::to_key(key)?));
            delete.conditions.fence = Some(token);
            Ok(self.call::<crate::op::Delete>(delete)$($await)*?.deleted > 0)
        }

        /// Removes all keys that begin with `prefix`, and returns how many were removed.
        ///
        /// # Errors
        ///
        /// Refuses the prefixes `""` and `"/"`, which usually come from an empty variable. Use
        /// [`Self::delete_all`] for all keys, and `delete_range("/", "0")` for those below `/`.
        ///
        /// Also refuses a prefix such as `users/1` if it matches keys in a folder with a longer
        /// name, such as `users/10/`. Write `users/1/` for the folder, or use
        /// [`Self::delete_range`].
        pub $($async)? fn delete_prefix(&self, prefix: &str) -> Result<u64, Error> {
            let prefix = crate::key_value::to_deleted_prefix(prefix)?;
            self.refuse_ambiguous(&prefix)$($await)*?;
            let request = Request::delete(Selection::Prefix(prefix));
            Ok(self.request_result::<reply::Delete>(request)$($await)*?.deleted)
        }

        /// Removes all keys, and returns how many were removed.
        ///
        /// # Errors
        ///
        /// Fails, and removes nothing, if the cluster uses several replication modes, as when one
        /// prefix is in causal mode. `distdbctl delete --all` works in that case, too.
        pub $($async)? fn delete_all(&self) -> Result<u64, Error> {
            let request = Request::delete(Selection::Prefix(String::new()));
            Ok(self.request_result::<reply::Delete>(request)$($await)*?.deleted)
        }

        /// Removes the keys in raft mode from `start` up to, but not including, `end`, and returns
        /// how many were removed.
        ///
        /// # Errors
        ///
        /// Refuses an empty `start` or `end`, which usually comes from an empty variable, and a
        /// range that has a key in causal or broadcast mode.
        pub $($async)? fn delete_range(&self, start: &str, end: &str) -> Result<u64, Error> {
            let span = crate::txn::to_deleted_range(start, end)?;
            self.refuse_other_modes(std::slice::from_ref(&span))$($await)*?;
            let arguments = distdb_protocol::ops::scan::DeleteRange::new(span);
            Ok(self.call::<crate::op::DeleteRange>(arguments)$($await)*?.deleted)
        }

        /// Adds `delta` to the integer stored under `key`, and returns the new value.
        ///
        /// A key that does not exist counts as 0.
        pub $($async)? fn incr(&self, key: &str, delta: i64) -> Result<i64, Error> {
            let key = crate::key_value::to_key(key)?;
            let request = Request::Incr(Incr { delta, ..Incr::new(key) });
            Ok(self.request_result::<reply::Count>(request)$($await)*?.value)
        }

        /// Like [`Self::incr`], with an idempotency key as for [`Put::once`](crate::Put::once). A
        /// repeat adds nothing, and returns the first result.
        pub $($async)? fn incr_once(&self, id: &str, key: &str, delta: i64) -> Result<i64, Error> {
            let once = Some(crate::key_value::to_idempotency_key(id)?);
            let key = crate::key_value::to_key(key)?;
            let call = Call { once, ..Call::new(Request::Incr(Incr { delta, ..Incr::new(key) })) };
            let (reply, _) = self.request::<reply::Count>(call)$($await)*?;
            Ok(crate::shared_methods::result(reply).value)
        }

        /// Executes a transaction atomically.
        ///
        /// A condition that does not hold is not an error: check
        /// [`TxnResult::succeeded`](crate::TxnResult::succeeded).
        pub $($async)? fn txn(&self, txn: crate::Txn) -> Result<crate::TxnResult, Error> {
            let (sent, call, deleted_prefixes) = txn.into_call()?;
            let request = call.request.clone();
            for prefix in &deleted_prefixes {
                self.refuse_ambiguous(prefix)$($await)*?;
            }
            let deleted_ranges = distdb_protocol::client::txn::deleted_ranges(&request);
            self.refuse_other_modes(&deleted_ranges)$($await)*?;
            let (_, line) = self.request::<IgnoredAny>(call)$($await)*?;
            crate::TxnResult::of(&sent, &request, &line)
        }

        /// Returns the value that the leader of the election `name` has published, or `None` if
        /// nobody leads.
        ///
        /// If `name` is a plain lock, its holder counts as the leader, and the value may be empty.
        pub $($async)? fn leader(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
            let name = crate::key_value::to_key(name)?;
            let arguments = distdb_protocol::ops::locks::Leader::new(name);
            let holder = self.call::<crate::op::Leader>(arguments)$($await)*?;
            let value = crate::key_value::value_bytes(holder.value, holder.value_b64);
            Ok(holder.found.then(|| value.unwrap_or_default()))
        }

        /// Sends any operation of the [`protocol`](crate::protocol) except a watch, and returns its
        /// answer.
        ///
        /// The request is retried like those of the other methods. For example,
        /// `client.call::<op::Status>(())` returns the node's status.
        pub $($async)? fn call<O: distdb_protocol::ops::request::Operation>(
            &self,
            arguments: O::Arguments,
        ) -> Result<O::Answer, Error> {
            self.request_result(crate::shared_methods::reject_watch(O::request(arguments))?)$($await)*
        }

        $($async)? fn request_result<R: DeserializeOwned>(
            &self,
            request: Request,
        ) -> Result<R, Error> {
            Ok(crate::shared_methods::result(self.request(Call::new(request))$($await)*?.0))
        }
    };
}
pub(crate) use methods;

pub(crate) fn result<R>(reply: ReplyLine<R>) -> R {
    reply.result.expect("a success has a result")
}

/// Fails if a deletion of `prefix` would reach a neighbouring folder, probably by accident.
pub(crate) async fn refuse_ambiguous(driver: &mut impl Driver, prefix: &str) -> Result<(), Error> {
    let search = NeighbourSearch::at_node(driver, prefix.as_bytes(), None).await?;
    let Some(key) = search.neighbour() else { return Ok(()) };
    let message = format!("the prefix {prefix:?} also matches {key}, outside its folder");
    let folder = folder_of(prefix);
    let end = end_of(prefix).unwrap_or_default();
    let hint = format!(
        "write {folder:?} for the folder alone, or delete_range({prefix:?}, {end:?}) for all these keys"
    );
    Err(invalid(ErrorCode::BadRequest, message).with_hint(hint))
}

/// Fails if a deletion of `spans` would skip a key, because that is not in raft mode.
pub(crate) async fn refuse_other_modes(
    driver: &mut impl Driver,
    spans: &[Span],
) -> Result<(), Error> {
    let Some((key, mode)) = key_of_other_mode(driver, spans).await? else { return Ok(()) };
    let message = format!("{key} is in {} mode, but a range needs raft mode", mode.as_str());
    let hint = "select only keys in raft mode, or use delete_prefix";
    Err(invalid(ErrorCode::ModeMismatch, message).with_hint(hint))
}

/// Passes a request through unless it is a watch, whose answer is a stream and not one line.
pub(crate) fn reject_watch(request: Request) -> Result<Request, Error> {
    if request.is_watch() {
        return Err(invalid(ErrorCode::BadRequest, "use Client::watch to begin a watch"));
    }
    Ok(request)
}

/// Tracks the newest data that a client and its clones have seen, so that their later reads don't
/// return older data. `None` if `Config::session` is off.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedSession(Option<std::sync::Arc<std::sync::Mutex<Seen>>>);

impl SharedSession {
    pub(crate) fn new(config: &crate::Config) -> Self {
        Self(config.has_session.then(Default::default))
    }

    /// Adds to `call` how recent the data is that this client has already seen, so that the node
    /// won't answer with older data. Returns `false` if sessions are off or don't apply to the
    /// request. After `true`, the caller must pass the call's outcome to [`Self::record`].
    pub(crate) fn prepare(&self, call: &mut Call) -> bool {
        let seen = self.0.as_ref().filter(|_| session::concerns(&mut call.request));
        seen.inspect(|seen| lock(seen).tell(&mut call.request)).is_some()
    }

    pub(crate) fn record<R>(&self, outcome: &Result<(ReplyLine<R>, Vec<u8>), Error>) {
        let seen = outcome.as_ref().map_or_else(Seen::by, |(_, line)| Seen::of(line));
        if let (Some(all), Ok(seen)) = (&self.0, seen) {
            lock(all).merge(&seen);
        }
    }
}

/// Locks `mutex`, ignoring poisoning. No update under this crate's mutexes can be left half done,
/// so a panic of another thread does no harm.
pub(crate) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
