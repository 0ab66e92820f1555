//! The `with` blocks of locks that this process is in, so that it does not wait for itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use distdb_client::Error;
use distdb_client::tokio::{BlockFence, Client};
use pyo3::prelude::*;
use tokio::sync::watch;

use crate::failure::Failure;
use crate::runtime::{ProcessLocal, lock};

/// The open blocks, by the name of their lock. It is locked only under the GIL.
static BLOCKS: Mutex<BTreeMap<String, Vec<ProcessLocal<Block>>>> = Mutex::new(BTreeMap::new());

/// The thread, greenlet and asyncio task that run some Python code.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    thread: ThreadId,
    /// The `id` of the greenlet, unless it is the thread's main one.
    greenlet: Option<usize>,
    /// The `id` of the task. A wait has none if it blocks all tasks of its thread.
    task: Option<usize>,
}

impl Caller {
    /// Must be called on the caller's thread.
    pub(crate) fn new(greenlet: Option<usize>, task: Option<usize>) -> Self {
        Self { thread: thread::current().id(), greenlet, task }
    }
}

/// A lock that is held or wanted.
#[derive(Clone)]
pub(crate) struct Claim {
    pub(crate) name: String,
    pub(crate) is_exclusive: bool,
}

pub(crate) struct Block {
    pub(crate) caller: Caller,
    pub(crate) is_exclusive: bool,
    pub(crate) fence: Arc<BlockFence>,
    /// Has an error once the lock is lost.
    pub(crate) loss: watch::Receiver<Option<Error>>,
}

impl Block {
    /// Returns whether this block can't end while `waiter` waits. `enclosing` has the fences in the
    /// waiter's context variable.
    fn is_stopped_by(&self, waiter: Caller, enclosing: &[Arc<BlockFence>]) -> bool {
        let Caller { thread, greenlet, task } = self.caller;
        if thread != waiter.thread || greenlet != waiter.greenlet {
            return false;
        }
        if task.is_some() {
            return waiter.task.is_none() || waiter.task == task;
        }
        // A thread pool may enter a block for one request, and then serve others in other contexts.
        enclosing.iter().any(|fence| Arc::ptr_eq(fence, &self.fence))
    }
}

/// Keeps a block in the table until this is dropped, which must happen under the GIL.
pub(crate) struct OpenBlock {
    lock_name: String,
    fence: Arc<BlockFence>,
}

impl OpenBlock {
    pub(crate) fn new(_gil: Python<'_>, lock_name: String, block: Block) -> Self {
        let fence = Arc::clone(&block.fence);
        lock(&BLOCKS).entry(lock_name.clone()).or_default().push(ProcessLocal::new(block));
        Self { lock_name, fence }
    }
}

impl Drop for OpenBlock {
    fn drop(&mut self) {
        let mut table = lock(&BLOCKS);
        let blocks = table.get_mut(&self.lock_name).expect("only this removes its block");
        blocks
            .retain(|block| block.get().is_ok_and(|block| !Arc::ptr_eq(&block.fence, &self.fence)));
        if blocks.is_empty() {
            table.remove(&self.lock_name);
        }
    }
}

/// The caller's own blocks that have the name of the lock for which it is going to wait.
#[derive(Default)]
pub(crate) struct OwnBlocks {
    lock_name: String,
    fences: Vec<Arc<BlockFence>>,
}

impl OwnBlocks {
    pub(crate) fn excluding(claim: &Claim, waiter: Caller, enclosing: &[Arc<BlockFence>]) -> Self {
        let table = lock(&BLOCKS);
        let blocks = table.get(&claim.name).into_iter().flatten();
        let fences = blocks
            .flat_map(ProcessLocal::get)
            .filter(|block| block.is_stopped_by(waiter, enclosing))
            .filter(|block| claim.is_exclusive || block.is_exclusive)
            .filter(|block| block.loss.borrow().is_none())
            .map(|block| Arc::clone(&block.fence));
        Self { lock_name: claim.name.clone(), fences: fences.collect() }
    }

    /// Fails if one of the blocks holds the lock in the cluster of `client`.
    pub(crate) async fn refuse_deadlock(self, client: &Client) -> Result<(), Failure> {
        for fence in self.fences {
            if Box::pin(fence.concerns(client)).await? {
                return Err(Failure::Deadlock(self.lock_name));
            }
        }
        Ok(())
    }
}
