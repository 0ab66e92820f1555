//! Hands a queue's item over to Python.

use distdb_client::tokio::QueueItem;

use crate::guard::{Held, NewGuard};
use crate::results::ToPython;
use crate::runtime::Runtime;

/// The queue and the number of tries of an item, for the message about its failure.
#[derive(Clone)]
pub(crate) struct ItemOrigin {
    pub(crate) queue: String,
    pub(crate) tries: u32,
}

impl ItemOrigin {
    /// Returns the argument of Python's `Item`.
    pub(crate) fn hand_over(self, runtime: &Runtime, item: QueueItem) -> impl ToPython + use<> {
        let details = ((item.id().to_owned(), item.attempt()), item.value().to_vec());
        (NewGuard::new(runtime, Held::Item(item)), (details, (self.queue, self.tries)))
    }
}
