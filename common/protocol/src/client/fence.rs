//! Fences the writes of a process that works under a lock or on a queue's item, so that none takes
//! effect after the lock or the item has passed to somebody else.
//!
//! 1. `hello` says which cluster the node is in, and whether that cluster accepts `fences`.
//! 2. The [`FenceDriver`] says which token and lease this process has in that cluster: those of its
//!    guards, and those that it has [`inherited`] from a job of `distdbctl`.
//! 3. The write carries them in `fences`, or as `before_finalize` describes. Its form is chosen
//!    before its first attempt, so all its retries have one hash, even across `upgrade finalize`.
//! 4. If the write is refused, and the process has meanwhile been freed of a job, it is sent again.

mod before_finalize;
pub mod inherited;

use std::sync::OnceLock;

use crate::client::retry::mode_table;
use crate::client::{Error, decode};
use crate::identity::ClusterId;
use crate::modes::ModeTable;
use crate::ops::cluster::Modes;
use crate::ops::failure::{ErrorCode, Failure};
use crate::ops::fences::{FEATURE, Fences};
use crate::ops::request::{Call, Request};
use crate::ops::status::Hello;

/// Sends a client's requests, and knows what the client works under.
#[expect(async_fn_in_trait, reason = "a driver's future is `Send` if its own type is")]
pub trait FenceDriver {
    /// Sends `call`, and returns the line of its successful answer. Even `hello` must be retried
    /// through an outage as a write is.
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error>;

    /// Returns the fences that a write to `cluster` needs at this moment.
    fn fences(&self, cluster: ClusterId) -> Fences;

    /// Returns the client's cache for the id of its cluster. It is filled only once the cluster
    /// accepts `fences`, because until then each write must ask again.
    fn finalized_cluster(&self) -> &OnceLock<ClusterId>;
}

/// Sends `call`, a write of keys, under the driver's fences. Returns the line of its answer.
pub async fn write(driver: &mut impl FenceDriver, call: &Call) -> Result<Vec<u8>, Error> {
    let mut tag = call.tag.clone();
    loop {
        let mut fenced = prepare(driver, &mut None, call).await?;
        // The cluster remembers a refusal under its request id, so only one attempt may use that.
        fenced.call.tag = tag.take();
        match driver.send(fenced.call.clone()).await {
            Err(error) if fenced.scope.is_freed_of(driver, &error) => {}
            outcome => return outcome.map(|line| fenced.answer(line)),
        }
    }
}

/// Returns the form in which to send `call`, a write of keys. A pipeline passes the same `fencing`
/// for all the writes that it has read at once, which saves their requests to the node.
///
/// # Errors
///
/// Also fails if the write can't carry one of its fences, and that fence no longer holds.
pub async fn prepare(
    driver: &mut impl FenceDriver,
    fencing: &mut Option<Fencing>,
    call: &Call,
) -> Result<FencedCall, Error> {
    loop {
        let current = match fencing {
            Some(current) => current,
            None => fencing.insert(Fencing::learn(driver).await?),
        };
        match current.prepare(driver, call.clone()).await {
            Err(error) if current.scope.is_freed_of(driver, &error) => *fencing = None,
            outcome => return outcome,
        }
    }
}

/// Returns the id of the node's cluster, and waits for the node to join one if necessary.
pub async fn cluster_id(driver: &mut impl FenceDriver) -> Result<ClusterId, Error> {
    if let Some(cluster) = hello(driver).await? {
        return Ok(cluster);
    }
    // Unlike `hello`, `modes` is refused, and so retried, until the node has joined.
    let waited = driver.send(Call::new(Request::Modes)).await;
    let not_joined = || Failure::new(ErrorCode::NotReady, "the node has no cluster yet").into();
    hello(driver).await?.ok_or_else(|| waited.err().unwrap_or_else(not_joined))
}

async fn hello(driver: &mut impl FenceDriver) -> Result<Option<ClusterId>, Error> {
    let hello: Hello = decode::result(&driver.send(Call::new(Request::Hello)).await?)?;
    if let Some(cluster) = hello.cluster
        && hello.features.iter().any(|feature| feature == FEATURE)
    {
        driver.finalized_cluster().get_or_init(|| cluster);
    }
    Ok(hello.cluster)
}

/// The fences that a client had in its cluster when it prepared a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FenceScope {
    cluster: ClusterId,
    fences: Fences,
}

impl FenceScope {
    /// Returns whether `error` is a refusal by these fences, and the process has since been freed
    /// of a job, so that the write is worth another attempt.
    pub fn is_freed_of(&self, driver: &impl FenceDriver, error: &Error) -> bool {
        error.is_fenced() && !error.may_be_applied() && driver.fences(self.cluster) != self.fences
    }
}

/// What a client has learned about how to fence its next writes.
#[derive(Debug)]
pub struct Fencing {
    scope: FenceScope,
    /// The cluster's modes if it does not accept `fences` yet, and `None` otherwise.
    modes_before_finalize: Option<ModeTable>,
    /// The fences that a read has found to hold.
    checked: Fences,
}

impl Fencing {
    async fn learn(driver: &mut impl FenceDriver) -> Result<Self, Error> {
        let cluster = match driver.finalized_cluster().get() {
            Some(cluster) => *cluster,
            None => cluster_id(driver).await?,
        };
        let fences = driver.fences(cluster);
        let mut modes_before_finalize = None;
        if !fences.is_empty() && driver.finalized_cluster().get().is_none() {
            let table: Modes = decode::result(&driver.send(Call::new(Request::Modes)).await?)?;
            let modes = mode_table(&table.modes).ok_or_else(decode::contradictory)?;
            // A node that has just started, or an agent without a link, may not have known the
            // cluster's version before it could answer `modes`.
            hello(driver).await?;
            modes_before_finalize = driver.finalized_cluster().get().is_none().then_some(modes);
        }
        let scope = FenceScope { cluster, fences };
        Ok(Self { scope, modes_before_finalize, checked: Fences::default() })
    }

    async fn prepare(
        &mut self,
        driver: &mut impl FenceDriver,
        mut call: Call,
    ) -> Result<FencedCall, Error> {
        let scope = self.scope;
        let mut fences = scope.fences;
        // An explicit token takes the place of the innermost lock.
        if call.request.fence_mut().is_some_and(|token| token.is_some()) {
            fences.token = None;
        }
        let Some(modes) = &self.modes_before_finalize else {
            let fences = fences.around(call.fences);
            return Ok(FencedCall { call: Call { fences, ..call }, scope, replaced: None });
        };
        let plan = before_finalize::plan(&call, fences, modes);
        let checked = self.checked.around(plan.check_first);
        if checked != self.checked {
            before_finalize::check(driver, plan.check_first).await?;
            self.checked = checked;
        }
        let replaced = plan.with_token.map(|request| std::mem::replace(&mut call.request, request));
        Ok(FencedCall { call, scope, replaced })
    }
}

/// A write in the form in which it is sent.
#[derive(Debug)]
pub struct FencedCall {
    pub call: Call,
    pub scope: FenceScope,
    /// The caller's request, if `call` has another one, which carries the token.
    replaced: Option<Request>,
}

impl FencedCall {
    /// Converts the node's answer `line` into the answer to the caller's request.
    pub fn answer(&self, line: Vec<u8>) -> Vec<u8> {
        match &self.replaced {
            Some(Request::Txn(txn)) => before_finalize::as_txn_answer(txn, line),
            Some(_) | None => line,
        }
    }
}

#[cfg(test)]
mod tests;
