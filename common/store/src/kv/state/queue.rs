//! Commands about queues. Each changes its queue's keys at one revision, or not at all.

use distdb_protocol::key::Key;
use distdb_protocol::ops::queue::{
    DELAYED, ItemOutcome, QueueFinish, QueueKeys, QueuePush, QueueTake,
};
use distdb_protocol::ops::request::Request;
use distdb_protocol::ops::watching::EventKind;

use crate::kv::command::Command;
use crate::kv::free_items::FreeItems;
use crate::kv::history::Author;
use crate::kv::outcome::{ItemClaim, Outcome, Refused};
use crate::kv::state::{EntryApplyContext, State};
use crate::kv::store::Item;

impl State {
    /// Whether a `queue_take` would find an item in `queue`.
    pub fn has_free_item(&self, queue: &QueueKeys) -> bool {
        self.available_items(queue).next().is_some()
    }

    /// Returns the keys of the free items that can be taken, oldest first. The oldest free items are
    /// left to the workers that have a ticket below `ready/`, as those of release 0.8.0 do.
    fn available_items<'a>(&'a self, queue: &'a QueueKeys) -> impl Iterator<Item = &'a Key> {
        let items = FreeItems::new(self.store.items(), queue);
        let tickets = items.count_all("ready/");
        items.skip(tickets)
    }

    pub(super) fn queue_push(
        &mut self,
        push: &QueuePush,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let number = self.next_item_number(&push.queue)?;
        self.revision += 1;
        self.append_item(&push.queue, number, push.value.as_bytes(), &step.author);
        Ok(Outcome::Pushed { number, revision: self.revision })
    }

    pub(super) fn queue_take(
        &mut self,
        take: &QueueTake,
        step: &EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let queue = &take.queue;
        let Some(item) = self.choose_item(take).cloned() else { return Ok(Outcome::Taken(None)) };
        let id = queue.id(&item);
        let tries = queue.key("tries/", id);
        let taken = queue.key("taken/", id);
        self.check_raft(taken.as_str())?;
        let attempt = self.sum_with(&tries, 1)?;
        let lease = self.grant_new(take.ttl_ms, false, step)?;

        self.revision += 1;
        let revision = self.revision;
        self.store_number(&tries, attempt, revision, &step.author);
        self.store_at(taken, take.worker.as_bytes(), Some(lease), revision, &step.author);
        for key in take.woken.iter().filter_map(|worker| queue.try_key("sleep/", worker)) {
            self.remove_at(key, EventKind::Delete, revision, &step.author);
        }
        let value = self.store.get(&item).map(Item::value);
        Ok(Outcome::Taken(Some(ItemClaim { id: id.into(), attempt, lease, revision, value })))
    }

    fn choose_item<'a>(&'a self, take: &'a QueueTake) -> Option<&'a Key> {
        let queue = &take.queue;
        let mut items = self.available_items(queue);
        if !take.least_tried {
            return items.next();
        }
        let mut least = None;
        for item in items {
            let tries = self.sum_with(&queue.key("tries/", queue.id(item)), 0).unwrap_or(0);
            if tries <= 0 {
                return Some(item);
            }
            if least.is_none_or(|(fewest, _)| tries < fewest) {
                least = Some((tries, item));
            }
        }
        least.map(|(_, item)| item)
    }

    pub(super) fn queue_finish(
        &mut self,
        finish: &QueueFinish,
        step: &mut EntryApplyContext<'_>,
    ) -> Result<Outcome, Refused> {
        let tries = finish.queue.try_key("tries/", &finish.item).ok_or(Refused::Unreadable)?;
        // Each take writes the counter, so its revision tells whether the item has passed on.
        if self.store.get(&tries).is_none_or(|counter| counter.mod_revision != finish.revision) {
            return Err(Refused::ItemLost);
        }
        if finish.outcome == ItemOutcome::Done || finish.move_to.is_some() {
            self.remove_item(finish, &step.author)?;
        } else {
            self.free_item(finish, &tries, step)?;
        }
        let revision = self.revision;
        if self.leases.get(finish.lease).is_some() {
            self.revoke(finish.lease, step).expect("the lease exists");
        }
        Ok(Outcome::Put { revision, previous: None, lease: None })
    }

    fn remove_item(&mut self, finish: &QueueFinish, author: &Author) -> Result<(), Refused> {
        let number = finish.move_to.as_ref().map(|to| self.next_item_number(to)).transpose()?;

        self.revision += 1;
        let [item, ..] = ["items/", "taken/", "tries/"].map(|part| {
            let key = finish.queue.key(part, &finish.item);
            self.remove_at(key, EventKind::Delete, self.revision, author)
        });
        if let (Some(to), Some(number), Some(item)) = (&finish.move_to, number, item) {
            self.append_item(to, number, item.bytes(), author);
        }
        Ok(())
    }

    fn free_item(
        &mut self,
        finish: &QueueFinish,
        tries: &Key,
        step: &EntryApplyContext<'_>,
    ) -> Result<(), Refused> {
        let taken = finish.queue.key("taken/", &finish.item);
        self.check_raft(taken.as_str())?;
        let is_returned = finish.outcome == ItemOutcome::Returned;
        let uncounted = is_returned.then(|| self.sum_with(tries, -1)).transpose()?;
        let delay = finish.delay_ms.map(|ms| self.grant_new(ms, true, step)).transpose()?;

        // A failed item whose lease has expired is free already.
        if !is_returned && delay.is_none() && self.store.get(&taken).is_none() {
            return Ok(());
        }
        self.revision += 1;
        if let Some(count) = uncounted {
            self.store_number(tries, count, self.revision, &step.author);
        }
        if delay.is_some() {
            self.store_at(taken, DELAYED.as_bytes(), delay, self.revision, &step.author);
        } else {
            self.remove_at(taken, EventKind::Delete, self.revision, &step.author);
        }
        Ok(())
    }

    /// Returns the number for a new item. It skips numbers that are in use, as they are if somebody
    /// has deleted the queue's counter.
    fn next_item_number(&self, queue: &QueueKeys) -> Result<i64, Refused> {
        let mut number = self.sum_with(queue.last(), 1)?;
        loop {
            let key = queue.key("items/", &QueueKeys::id_of(number));
            if self.store.get(&key).is_none() {
                return self.check_raft(key.as_str()).map(|()| number);
            }
            number = number.checked_add(1).ok_or(Refused::Overflow)?;
        }
    }

    fn append_item(&mut self, queue: &QueueKeys, number: i64, value: &[u8], author: &Author) {
        self.store_number(queue.last(), number, self.revision, author);
        let key = queue.key("items/", &QueueKeys::id_of(number));
        self.store_at(key, value, None, self.revision, author);
    }

    /// Completes the remembered `outcome` of `command` for a retry. The value of a taken item is
    /// not remembered, so it is read again.
    pub(super) fn with_item_value(&self, command: &Command, outcome: Outcome) -> Outcome {
        match (command.request(), outcome) {
            (Some(Request::QueueTake(take)), Outcome::Taken(Some(claim))) => {
                let item = self.store.get(&take.queue.key("items/", &claim.id));
                // The id may have been used again, after the queue was deleted.
                let Some(item) = item.filter(|item| item.create_revision < claim.revision) else {
                    return Outcome::Refused(Refused::ItemLost);
                };
                Outcome::Taken(Some(ItemClaim { value: Some(item.value()), ..claim }))
            }
            (_, outcome) => outcome,
        }
    }
}
