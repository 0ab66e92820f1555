//! Carries out the effects of the core's steps.

use std::io;
use std::mem::take;
use std::time::Duration;

use common::cluster::joining::Reception;
use common::consensus::Raft;
use common::node::{Node, Snapshot, Submitted, Task};
use common::step::{
    Answer, Delegated, Effects, Group, Input, Outbox, Protocol, ReplyFacts, RequestId,
};
use distdb_protocol::identity::NodeId;
use distdb_protocol::ops::backup::Backup;
use distdb_protocol::ops::failure::Failure;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::disk::log_writer::DiskSyncOutcome;
use crate::driver::Driver;
use crate::driver::requests::invite;
use crate::join::{self, address_check};
use crate::peers::{PeerInput, snapshot_transfer};
use crate::process::watchdog;
use crate::{directories, disk};

/// How often to check whether a full disk has space again.
pub(super) const SPACE_INTERVAL: Duration = Duration::from_millis(100);

/// If at least this many watch events follow the replies in a batch of answers, the replies are
/// flushed first. The clients that wrote then need not wait until all watchers are served.
const FANOUT_LINES_MIN: usize = 128;

/// The vector of answers to clients is reused from one iteration of the event loop to the next,
/// unless its capacity exceeds this many bytes.
const SPARE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The most keys that one computation may visit on the event loop's thread: about 5 ms of work. A
/// longer computation runs on another thread.
const STEP_COST_MAX: u64 = 100_000;

impl Driver {
    /// Ends an iteration of the event loop. Sends the messages and answers that need not wait for
    /// the disk. Unless an fsync is running, passes the new log records to the log writer thread.
    ///
    /// Returns whether the caller must publish the node's state with [`Self::report`].
    pub(super) fn commit(&mut self, mut effects: Effects<Node>) -> io::Result<bool> {
        self.check_free_space(Instant::now(), 0, &mut effects)?;
        let now = self.now();
        let was_syncing = self.node.is_syncing();
        let Submitted { mut outbox, delegated, group, .. } = if self.fencing.is_fenced() {
            self.node.submit(now, effects, &mut self.fencing)?
        } else {
            self.storage.mark_version(self.node.raft().map_or(0, Raft::version))?;
            self.node.submit(now, effects, &mut self.storage)?
        };
        for job in self.node.take_jobs(STEP_COST_MAX) {
            self.jobs.spawn_blocking(|| job.run());
        }
        let has_changed = self.send_to_peers(&mut outbox)?;
        // Keep the node marked as busy while it writes, and also while its disk is full. A busy
        // node checks its free disk space more often, so writes resume soon after space is freed.
        if group.is_some() || was_syncing || self.full_since.is_some() {
            self.housekeeping.on_work(Instant::now());
        }
        // If there are new records for the write-ahead log (`group`), start writing them now, so
        // that the disk works while clients are answered. But if background tasks are to be
        // started, do that first. They may queue file operations, which should go to the disk in
        // the same batch.
        let begins_early = group.is_some() && outbox.tasks.is_empty();
        if begins_early {
            self.begin_writing(group);
        }
        outbox.answers.extend(delegated.into_iter().filter_map(|pending| self.reply(pending)));
        self.answer_all(outbox.answers);
        for task in outbox.tasks {
            self.begin(task)?;
        }
        self.clients.meter.has_synced = false;
        if !was_syncing && !begins_early {
            self.begin_writing(group);
        }
        Ok(has_changed || self.is_view_behind && self.node.is_identity_durable())
    }

    fn begin_writing(&mut self, group: Option<Group>) {
        self.request_listing();
        self.storage.disk_mut().submit(group, self.faults.disk_delay());
    }

    /// Carries out `effects`, and blocks until all new log records are durable on disk.
    pub(super) fn commit_and_wait(&mut self, effects: Effects<Node>) -> io::Result<()> {
        self.commit(effects)?;
        while self.node.is_syncing() {
            self.storage.disk_mut().wait();
            let mut effects = Effects::default();
            while let Ok(synced) = self.synced.try_recv() {
                self.on_synced(synced, &mut effects)?;
            }
            self.commit(effects)?;
        }
        Ok(())
    }

    pub(super) fn on_synced(
        &mut self,
        synced: DiskSyncOutcome,
        effects: &mut Effects<Node>,
    ) -> io::Result<()> {
        match synced {
            DiskSyncOutcome::Group(group, took) => {
                self.check_for_lost_files(effects);
                self.clients.meter.on_synced(took);
                self.node.step(self.now(), Input::Durable(group), effects);
            }
            DiskSyncOutcome::Lost(file) => self.on_file_lost(file, effects),
            DiskSyncOutcome::Failed(error) => return Err(error),
        }
        Ok(())
    }

    /// Checks that the disk has space for `bytes` more; see [`Node::check_free_space`]. A full disk
    /// is checked only once per [`SPACE_INTERVAL`].
    pub(super) fn check_free_space(
        &mut self,
        now: Instant,
        bytes: usize,
        effects: &mut Effects<Node>,
    ) -> io::Result<()> {
        let is_known = self.full_since.is_some_and(|since| now - since < SPACE_INTERVAL);
        if is_known || self.fencing.is_fenced() {
            return Ok(());
        }
        let now = self.time_of(now);
        match watchdog::at_disk(|| {
            self.node.check_free_space(now, &mut self.storage, bytes, effects)
        }) {
            Ok(free_space) => self.full_since = free_space.is_full().then(Instant::now),
            Err(error) if disk::is_missing(&error) => {
                self.on_file_lost(directories::LOCK, effects);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Logs and traces the events in `outbox`, sends its messages to peers, and closes the peer
    /// links that it lists. Returns whether the caller must publish the node's new state to the
    /// other tasks.
    fn send_to_peers(&mut self, outbox: &mut Outbox<Node>) -> io::Result<bool> {
        let events = take(&mut outbox.events);
        let messages = take(&mut outbox.messages);
        // Write the events to the trace before sending the messages, so that no peer sees the
        // effect of an event that the trace lacks.
        let has_changed =
            watchdog::at_disk(|| self.event_sink.observe(self.origin.elapsed(), events))?;
        // `secrets` is non-empty while a client is waiting for a join token. Publish the node's
        // state in that case too, because it contains the token's invitation. The client may use
        // the token at once, and the task that accepts peers must then recognize it.
        let has_changed = has_changed || !self.secrets.is_empty();
        self.peers.send(&self.node, self.now(), messages);
        for peer in outbox.disconnects.drain(..) {
            self.peers.disconnect(peer);
        }
        Ok(has_changed)
    }

    fn answer_all(&mut self, mut answers: Vec<(RequestId, Answer)>) {
        let replies =
            answers.iter().take_while(|(_, answer)| matches!(answer, Answer::Reply(..))).count();
        let is_fanout = replies > 0 && answers.len() - replies >= FANOUT_LINES_MIN;
        for (at, (request, answer)) in answers.drain(..).enumerate() {
            if is_fanout && at == replies {
                self.clients.flush();
            } else if at < replies {
                self.clients.send_if_many();
            }
            self.answer(request, answer);
        }
        self.clients.flush();
        if answers.capacity() * size_of::<(RequestId, Answer)>() <= SPARE_BYTES_MAX {
            self.spare_answers = answers;
        }
    }

    #[inline]
    fn answer(&mut self, request: RequestId, answer: Answer) {
        let ended = match answer {
            Answer::Reply(header, outcome) => {
                self.secrets.remove(&request);
                self.audit_log.on_reply(request, outcome.as_ref().err());
                let is_in_doubt = self.fencing.is_fenced() && self.clients.may_change(request);
                let outcome = if is_in_doubt {
                    self.fencing.check_write(&outcome).and(outcome)
                } else {
                    outcome
                };
                self.clients.answer(request, Answer::Reply(header, outcome))
            }
            Answer::Watch(line) => self.clients.send_watch_line(request, line),
        };
        if let Some(ended) = ended {
            let mut effects = Effects::default();
            self.node.step(self.now(), Input::Abandoned(ended), &mut effects);
        }
    }

    /// Builds the reply to a request for a join token or a backup, which the I/O-free core of the
    /// node can't do alone. Returns `None` if the reply comes later, or the client has
    /// disconnected.
    fn reply(&mut self, delegated: Delegated) -> Option<(RequestId, Answer)> {
        let Delegated { request, header, facts, .. } = delegated;
        let outcome = match facts {
            ReplyFacts::Invited { invitation, index } => {
                let secret = *self.secrets.get(&request)?;
                let better = self.peers.shared().addresses.better().map(|better| better.addresses);
                Ok(invite::reply(invitation, index, secret, &self.node, better.unwrap_or_default()))
            }
            ReplyFacts::BackupAllowed(params) => Err(self.begin_backup(request, params).err()?),
        };
        Some((request, Answer::Reply(header, outcome)))
    }

    fn begin_backup(&mut self, request: RequestId, params: Backup) -> Result<(), Failure> {
        let source = self.node.backup_source(self.now())?;
        self.backups.begin(request, params, source)?;
        // Protect the history after the backup's revision from compaction. Do that by a direct
        // call: a queued input would be handled only in the next iteration of the event loop, when
        // that history may already be gone.
        self.node.keep_changes_after(self.backups.oldest_revision());
        Ok(())
    }

    /// Carries out a task that the node has requested, such as writing or sending a snapshot. A
    /// slow task is only started here, and runs in the background.
    fn begin(&mut self, task: Task) -> io::Result<()> {
        match task {
            Task::WriteSnapshot(_) | Task::Release(..) | Task::MakeKey
                if self.fencing.is_fenced() => {}
            Task::WriteSnapshot(snapshot) => self.write(snapshot),
            Task::SendSnapshot(peer) => {
                let address = self.address_of(peer).unwrap_or_default();
                snapshot_transfer::send(peer, address, self.peers.shared().clone());
            }
            Task::Verify(node, key, address) => {
                address_check::start(node, key, address, self.peers.shared().clone());
            }
            Task::MakeKey => self.make_key(),
            Task::Receive(_, reception) => {
                let is_welcome = matches!(reception, Reception::Welcome(_));
                let mut others: Vec<_> = self.node.other_members().filter(|_| is_welcome).collect();
                others.sort_by_key(|member| !self.node.is_connected(member.id));
                let others = join::some_of(others.into_iter());
                if let Some(answer) = self.newcomers.pop_front() {
                    let _ = answer.send((reception, others)); // Its connection may be gone.
                }
            }
            Task::Release(kind, mark) => {
                self.storage.release(kind, mark)?;
                // Deleting old files may have freed enough space. If the disk was full, backdate
                // the last check of its free space, so that it is checked again at once.
                let before = |_| Instant::now().checked_sub(SPACE_INTERVAL);
                self.full_since = self.full_since.and_then(before);
            }
            Task::Retire => self.leave(),
        }
        Ok(())
    }

    /// Generates the node's next TLS key, for key rotation. The key file is written by the log
    /// writer thread, so that it comes after any queued rename of the previous key's file.
    fn make_key(&mut self) {
        let store = self.keyring.make_next();
        let (sender, stored) = oneshot::channel();
        self.storage.disk_mut().queue(move |_| {
            let _ = sender.send(store.and_then(|store| store())); // The process may be ending.
            Ok(())
        });
        let inputs = self.peers.shared().inputs.clone();
        tokio::spawn(async move {
            match stored.await {
                Ok(Ok(key)) => drop(inputs.send(PeerInput::KeyMade(key)).await),
                Ok(Err(error)) => {
                    tracing::error!(%error, "can't store a new key; keeping the old one");
                }
                Err(_) => {} // The disk has failed, and the process ends.
            }
        });
    }

    fn write(&self, snapshot: Snapshot) {
        let owner = self.storage.owner().expect("there is a log, so there is an owner");
        self.snapshot_writer.write(owner, snapshot);
    }

    fn address_of(&self, peer: NodeId) -> Option<String> {
        let mut members = self.node.other_members();
        members.find(|member| member.id == peer).map(|member| member.address.clone())
    }
}
