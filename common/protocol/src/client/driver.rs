//! How logic that sends one request after the other gets its answers, without doing IO itself.
//!
//! Such logic is written as `async` functions, which the compiler turns into state machines. They
//! await nothing but a [`Driver`], so they need no runtime: tokio's driver suspends them, and a
//! blocking driver answers at once, under [`run_blocking`].

#[cfg(test)]
pub(super) mod scripted;

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::client::{Error, decode};
use crate::ops::bytes;
use crate::ops::reply::Item;
use crate::ops::request::{Call, Request};
use crate::ops::status::Status;
use crate::value::Value;

/// Sends requests to a cluster. Reads are as fresh as the request says, whatever the client has
/// seen before.
#[expect(async_fn_in_trait, reason = "a driver's future is `Send` if its own type is")]
pub trait Driver {
    /// Sends `call` with the usual retries, and returns the line of its successful answer.
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error>;

    /// Reads the node's status as a step of another request. Unlike a bare `status`, it waits for a
    /// node that is restarting, as that request would.
    async fn status(&mut self) -> Result<Status, Error>;

    /// Sends a request that stores the result of work done under a lease. It is retried for at
    /// least the lease's `ttl`, because without a stored result the work would be done again.
    /// Unlike a write through [`Self::send`], it is not fenced by an enclosing lock or item.
    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        ttl: Duration,
    ) -> Result<R, Error>;
}

/// Runs logic whose [`Driver`] blocks.
///
/// # Panics
///
/// Panics if the driver suspends instead.
pub fn run_blocking<T>(logic: impl Future<Output = T>) -> T {
    match pin!(logic).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("a blocking driver never suspends"),
    }
}

pub(super) async fn call<R: DeserializeOwned>(
    driver: &mut impl Driver,
    request: Request,
) -> Result<R, Error> {
    decode::result(&driver.send(Call::new(request)).await?)
}

pub(super) fn value_of(item: Item) -> Result<Value, Error> {
    Ok(bytes::join(item.value, item.value_b64)?.unwrap_or_default())
}
