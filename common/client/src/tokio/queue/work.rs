//! A queue's worker for the tokio client, and so for Python.

use std::time::Duration;

use distdb_protocol::client::Error;
use distdb_protocol::client::queue::{LEAVE_MAX, WorkDriver, WorkLoop};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::queue::Take;
use crate::tokio::queue::{Queue, QueueItem, Taking, Worker};

impl Queue {
    /// Calls `handler` for one item after the other, as the
    /// [blocking client's worker](crate::Queue::work) does.
    ///
    /// Dropping the future while `handler` runs drops the item, which uses one of its tries.
    pub async fn work<E>(
        &self,
        options: Take,
        mut handler: impl AsyncFnMut(&QueueItem) -> Result<(), E>,
    ) -> Result<(), Error> {
        let mut steps = self.work_steps(options, self.is_stopped.subscribe())?;
        while let Some(item) = steps.next().await? {
            let has_failed = handler(&item).await.is_err();
            if has_failed {
                steps.hold_failed_item().await;
                let _ = item.fail().await;
            } else if item.complete().await.is_ok() {
                steps.on_success();
            }
        }
        Ok(())
    }

    /// Ends each call of [`Self::work`] on this handle and its clones after its current item. Later
    /// calls return at once, so a stop can't come too early.
    pub fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Returns the steps of [`Self::work`], which end once `is_stopped` is true.
    #[doc(hidden)]
    pub fn work_steps(
        &self,
        options: Take,
        is_stopped: watch::Receiver<bool>,
    ) -> Result<WorkSteps, Error> {
        let taking = self.begin_taking(options)?;
        Ok(WorkSteps { taking, work_loop: options.work_loop(), is_stopped })
    }
}

/// The steps of [`Queue::work`], for a caller that runs the handler itself, as Python must.
pub struct WorkSteps {
    taking: Taking,
    work_loop: WorkLoop,
    is_stopped: watch::Receiver<bool>,
}

impl WorkSteps {
    /// Returns the next item, or `None` when the worker has ended. The previous item counts as a
    /// failure unless [`Self::on_success`] was called.
    pub async fn next(&mut self) -> Result<Option<QueueItem>, Error> {
        let Taking { take, worker } = &mut self.taking;
        let job = tokio::select! {
            biased;
            () = stopped(&mut self.is_stopped) => None,
            job = self.work_loop.next(take, worker) => job?,
        };
        let Some(job) = job else {
            if let Some(withdrawal) = self.taking.withdraw() {
                let _ = timeout(LEAVE_MAX, withdrawal).await;
            }
            return Ok(None);
        };
        Ok(Some(self.taking.item(job)))
    }

    /// Records that the current item is done.
    pub fn on_success(&mut self) {
        self.work_loop.on_success();
    }

    /// Pauses, if that is needed, before the caller lets the current item fail.
    pub async fn hold_failed_item(&mut self) {
        tokio::select! {
            () = stopped(&mut self.is_stopped) => {}
            () = self.work_loop.hold_failed_item(&mut self.taking.worker) => {}
        }
    }
}

async fn stopped(is_stopped: &mut watch::Receiver<bool>) {
    let _ = is_stopped.wait_for(|is_stopped| *is_stopped).await;
}

impl WorkDriver for Worker {
    async fn pause(&mut self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
