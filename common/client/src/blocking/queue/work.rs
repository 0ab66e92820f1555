//! A queue's worker for the blocking client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use distdb_protocol::client::Error;
use distdb_protocol::client::driver::run_blocking;
use distdb_protocol::client::queue::WorkDriver;

use crate::blocking::queue::{Queue, QueueItem, Worker};
use crate::blocking::wait_for;
use crate::queue::Take;

impl Queue {
    /// Calls `handler` for one item after the other, as `distdbctl queue take --loop` runs its
    /// command. Returns after [`Self::stop`], or once no item has become free within
    /// [`Take::wait`]. While it is idle, it writes nothing.
    ///
    /// An item is [completed](QueueItem::complete) if `handler` succeeds, and otherwise
    /// [fails](QueueItem::fail). The error is dropped, so log it in `handler`. An item whose
    /// outcome can't be stored is processed again.
    ///
    /// After more than five failures in a row, the worker pauses between items: for 2 seconds,
    /// doubling up to a minute. It then takes the item with the fewest tries.
    ///
    /// # Errors
    ///
    /// Fails as [`Self::take`] does, for example if the access rules deny the queue.
    pub fn work<E>(
        &self,
        options: Take,
        mut handler: impl FnMut(&QueueItem) -> Result<(), E>,
    ) -> Result<(), Error> {
        self.stop.prepare_wakeup()?;
        let mut taking = self.begin_taking(options, Arc::clone(&self.stop))?;
        let mut work_loop = options.work_loop();
        while let Some(job) = run_blocking(work_loop.next(&mut taking.take, &mut taking.worker))? {
            let item = self.item(job, &mut taking.worker);
            if handler(&item).is_err() {
                run_blocking(work_loop.hold_failed_item(&mut taking.worker));
                let _ = item.fail();
            } else if item.complete().is_ok() {
                work_loop.on_success();
            }
        }
        Ok(())
    }

    /// Ends each call of [`Self::work`] on this handle after its current item. Later calls return
    /// at once, so a stop can't come too early. Any thread, or a signal handler, may call this.
    pub fn stop(&self) {
        self.stop.set();
    }
}

impl WorkDriver for Worker {
    async fn pause(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        while !self.stop.is_set() && Instant::now() < until {
            wait_for([self.stop.as_fd()], Some(until));
        }
    }
}
