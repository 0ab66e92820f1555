//! The methods that send a single request, defined once for both clients.

use distdb_protocol::client::Error;
use distdb_protocol::client::session::{self, Seen};
use distdb_protocol::ops::failure::ErrorCode;
use distdb_protocol::ops::reply::ReplyLine;
use distdb_protocol::ops::request::{Call, Request};

use crate::key_value::invalid;

/// Defines them in an `impl` that has `request`. The arguments are `async` and `.await`, or nothing.
macro_rules! methods {
    ($($async:ident)?; $($await:tt)*) => {
        /// Reads a key. In raft mode it sees every write that was confirmed before it began,
        /// unless the client has a session. In causal mode, check [`crate::Entry::conflict`].
        pub $($async)? fn get(&self, key: &str) -> Result<Option<crate::Entry>, Error> {
            let request = Request::get(crate::key_value::to_key(key)?, None);
            Ok(crate::Entry::of_get(self.request_result(request)$($await)*?))
        }

        /// Stores a value. Returns the revision of the write.
        pub $($async)? fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64, Error> {
            Ok(self.write(crate::Put::new(key, value))$($await)*?.revision)
        }

        /// Stores a value, with conditions or a lease.
        pub $($async)? fn write(&self, put: crate::Put) -> Result<crate::Written, Error> {
            let (reply, _) = self.request(put.into_call()?)$($await)*?;
            Ok(crate::Written::of(crate::shared_methods::result(reply)))
        }

        /// Removes a key. Returns whether it existed.
        pub $($async)? fn delete(&self, key: &str) -> Result<bool, Error> {
            let request = Request::delete(Selection::Key(crate::key_value::to_key(key)?));
            Ok(self.request_result::<reply::Delete>(request)$($await)*?.deleted > 0)
        }

        /// Removes a key, unless somebody has got the lock after the holder of `token`.
        pub $($async)? fn delete_fenced(&self, key: &str, token: u64) -> Result<bool, Error> {
            let mut delete = Delete::new(Selection::Key(crate::key_value::to_key(key)?));
            delete.conditions.fence = Some(token);
            Ok(self.call::<crate::op::Delete>(delete)$($await)*?.deleted > 0)
        }

        /// Removes all keys with a prefix. Returns their number.
        ///
        /// **An empty prefix removes all keys,** so check a prefix that comes from a variable.
        pub $($async)? fn delete_prefix(&self, prefix: &str) -> Result<u64, Error> {
            let request = Request::delete(Selection::Prefix(crate::key_value::to_prefix(prefix)?));
            Ok(self.request_result::<reply::Delete>(request)$($await)*?.deleted)
        }

        /// Removes the keys in raft mode from `start` up to, but not including, `end`. Returns their
        /// number.
        pub $($async)? fn delete_range(&self, start: &str, end: &str) -> Result<u64, Error> {
            let span = crate::txn::between(start, end);
            let arguments = distdb_protocol::ops::scan::DeleteRange::new(span);
            Ok(self.call::<crate::op::DeleteRange>(arguments)$($await)*?.deleted)
        }

        /// Adds to a number, which starts at 0. Returns the sum.
        pub $($async)? fn incr(&self, key: &str, delta: i64) -> Result<i64, Error> {
            let key = crate::key_value::to_key(key)?;
            let request = Request::Incr(Incr { delta, ..Incr::new(key) });
            Ok(self.request_result::<reply::Count>(request)$($await)*?.value)
        }

        /// Applies a transaction.
        pub $($async)? fn txn(&self, txn: crate::Txn) -> Result<crate::TxnResult, Error> {
            let (sent, request) = txn.into_request()?;
            let (_, line) = self.request::<IgnoredAny>(Call::new(request.clone()))$($await)*?;
            crate::TxnResult::of(&sent, &request, &line)
        }

        /// The value of the leader of an election, if there is one. For a lock it may be empty.
        pub $($async)? fn leader(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
            let name = crate::key_value::to_key(name)?;
            let arguments = distdb_protocol::ops::locks::Leader::new(name);
            let holder = self.call::<crate::op::Leader>(arguments)$($await)*?;
            let value = crate::key_value::joined(holder.value, holder.value_b64);
            Ok(holder.found.then(|| value.unwrap_or_default()))
        }

        /// Sends any operation of the protocol except `watch`, with the same retries as the other
        /// methods: `client.call::<op::Status>(())`.
        pub $($async)? fn call<O: distdb_protocol::ops::request::Operation>(
            &self,
            arguments: O::Arguments,
        ) -> Result<O::Answer, Error> {
            self.request_result(crate::shared_methods::single(O::request(arguments))?)$($await)*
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

/// Refuses a request that is answered by a stream of lines.
pub(crate) fn single(request: Request) -> Result<Request, Error> {
    if request.is_watch() {
        return Err(invalid(ErrorCode::BadRequest, "use Client::watch to begin a watch"));
    }
    Ok(request)
}

/// The session of a client and its clones, if it has one.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedSession(Option<std::sync::Arc<std::sync::Mutex<Seen>>>);

impl SharedSession {
    pub(crate) fn new(config: &crate::Config) -> Self {
        Self(config.has_session.then(Default::default))
    }

    /// Adds what the session has seen to a call. Returns whether its answer matters to the session.
    pub(crate) fn prepare(&self, call: &mut Call) -> bool {
        let seen = self.0.as_ref().filter(|_| session::concerns(&mut call.request));
        seen.inspect(|seen| lock(seen).tell(&mut call.request)).is_some()
    }

    pub(crate) fn note<R>(&self, outcome: &Result<(ReplyLine<R>, Vec<u8>), Error>) {
        let seen = outcome.as_ref().map_or_else(Seen::by, |(_, line)| Seen::of(line));
        if let (Some(all), Ok(seen)) = (&self.0, seen) {
            lock(all).merge(&seen);
        }
    }
}

/// No update of these values can be left half done, so a panic of another thread does no harm.
pub(crate) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
