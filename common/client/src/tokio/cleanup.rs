//! Sends the requests that undo what a dropped value has held, such as the revocation of a lease.

use std::collections::VecDeque;

use distdb_protocol::client::queue::return_of_item;
use distdb_protocol::client::retry::Awaits;
use distdb_protocol::ops::request::Call;
use serde::de::IgnoredAny;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::raw::Deadline;
use crate::shared_methods::lock;
use crate::tokio::Client;

/// Sends `calls` one after the other in the background, and returns that task, if there is one. Each
/// call must be safe to repeat. Failures are ignored, as a lease expires by itself.
pub(super) fn clean_up(client: &Client, calls: Vec<Call>) -> Option<JoinHandle<()>> {
    if calls.is_empty() {
        return None;
    }
    let cleanup = PendingCleanup { calls: calls.into(), client: client.unfenced() };
    Handle::try_current().ok().map(|runtime| runtime.spawn(cleanup.run()))
}

/// The calls of [`clean_up`] that are not answered yet. They normally run in a tokio task. If there
/// is no runtime, or it shuts down and drops that task, this type's `Drop` sends them, blocking.
struct PendingCleanup {
    calls: VecDeque<Call>,
    client: Client,
}

impl PendingCleanup {
    async fn run(mut self) {
        while let Some(call) = self.calls.front() {
            let outcome = self.client.request::<IgnoredAny>(call.clone()).await;
            self.on_ended(outcome.ok().map(|(_, line)| line));
        }
    }

    /// Removes the first call. If its `answer` has a queue's item, returns that item next.
    fn on_ended(&mut self, answer: Option<Vec<u8>>) {
        let call = self.calls.pop_front().expect("a call has ended");
        if let Some(request) = answer.and_then(|answer| return_of_item(&call.request, &answer)) {
            self.calls.push_front(Call::new(request));
        }
    }
}

impl Drop for PendingCleanup {
    fn drop(&mut self) {
        let Client { pool, policy, .. } = self.client.clone();
        if self.calls.is_empty()
            || lock(&pool.skip_revocations_until).is_some_and(|until| !until.remaining().is_zero())
        {
            return;
        }
        let mut link = pool.config.link();
        let deadline = Deadline::after(policy.timeout);
        if link.connect(Awaits::Nobody, deadline).is_err() {
            return;
        }
        while let Some(call) = self.calls.front() {
            let outcome = link.run::<IgnoredAny>(link.lasting_attempts(call.clone(), deadline));
            if outcome.as_ref().is_err_and(|error| !error.is_lease_over()) {
                *lock(&pool.skip_revocations_until) = Some(Deadline::after(policy.timeout));
            }
            self.on_ended(outcome.ok().map(|(_, line)| line));
        }
    }
}
