//! The client library of distdb, a replicated key-value store. It talks to `distdbd` over the Unix
//! socket of a node on the same machine.
//!
//! ```no_run
//! use distdb_client::{Client, Config, Watch};
//!
//! # fn main() -> Result<(), distdb_client::Error> {
//! let client = Client::connect(Config::from_env()?)?; // or a socket's path
//! let revision = client.put("config/color", "blue")?;
//! if let Some(entry) = client.get("config/color")? {
//!     println!("{} is {:?}", entry.key, entry.text());
//! }
//!
//! let lock = client.lock("deploy")?; // renewed in the background
//! lock.client().put("config/color", "green")?; // fails if the lock has had a later holder
//! lock.unlock()?;
//!
//! for changes in client.watch(Watch::prefix("config/").from(revision + 1))? {
//!     for event in changes?.events {
//!         println!("{:?} {} at revision {}", event.kind, event.key, event.revision);
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Client`] is blocking, and needs no async runtime. The Cargo feature `tokio` adds
//! `tokio::Client`, which has the same operations and keeps many requests in flight on one
//! connection.
//!
//! # Settings and services
//!
//! [`Client::follow`] keeps a copy of the keys with a prefix, such as feature flags, so reading one
//! sends no request. [`Client::register`] publishes an address as `distdbctl register` does, and
//! `distdb-dns` serves it.
//!
//! ```no_run
//! # fn example(client: &distdb_client::Client) -> Result<(), distdb_client::Error> {
//! let flags = client.follow("flags/")?; // kept current in the background
//! let registration = client.register("web", "192.0.2.1:80")?;
//! let is_dark = flags.flag("flags/dark", false); // also `text`, `number` and `json`
//! registration.close()?; // or drop it
//! # Ok(())
//! # }
//! ```
//!
//! # Jobs and queues
//!
//! [`Client::once`] and [`Client::queue`] share their keys with the commands `distdbctl once` and
//! `distdbctl queue`. Work counts as done only when its guard is completed, so it runs at least
//! once. [`Queue::work`] is the loop of `distdbctl queue take --loop`.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use distdb_client::{Client, Error, Take};
//! # fn example(client: &Client, send: fn(&[u8]) -> std::io::Result<()>) -> Result<(), Error> {
//! let mails = client.queue("mails")?;
//! if let Some(run) = client.once("report", Duration::from_secs(24 * 3_600))? {
//!     mails.push("the daily report")?;
//!     run.complete()?;
//! }
//! if let Some(item) = mails.take(Take::new().wait(Duration::ZERO))? {
//!     if send(item.value()).is_ok() { item.complete()? } else { item.fail()? }
//! }
//! mails.work(Take::new(), |item| send(item.value()))?; // until `mails.stop()`
//! # Ok(())
//! # }
//! ```
//!
//! # Keys that are left out
//!
//! [`Client::list`], [`Client::watch`] and [`Client::follow`] fail with [`ErrorCode::Denied`] if the
//! access rules let the user read only a part of the prefix or range. To accept that part, use
//! [`Range::partial`], [`Watch::partial`] or [`Follow::partial`]. The result's [`Omitted`] also
//! reports binary keys, which this library does not return, and keys outside raft mode.
//!
//! ```no_run
//! # fn example(client: &distdb_client::Client) -> Result<(), distdb_client::Error> {
//! let list = client.list(distdb_client::Range::prefix("app/").partial())?;
//! if list.omitted().is_some_and(|omitted| omitted.forbidden) {
//!     eprintln!("these are only the keys that you may read");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A daemon of 0.8.0 does not say what it leaves out, so these methods then return the part.
//!
//! # Fencing
//!
//! A process can be paused, and go on writing after its lock or its item has passed to another. So
//! write through [`LockGuard::client`], [`OnceGuard::client`] or [`QueueItem::client`]. The cluster
//! refuses the late writes of such a client, and of its clones and queues, with an error that
//! [is fenced](Error::is_fenced).
//!
//! In a program that runs under `distdbctl lock`, `elect`, `once` or `queue take`, every client is
//! fenced by that job, as `distdbctl` is. To opt out, start the program without the variable
//! `DISTDB_FENCES`.
//!
//! - Fences concern only writes of keys in raft mode, in the cluster of the lock or the item.
//! - The innermost lock and the innermost item must both hold. A token that is given to
//!   [`Put::fence`] or [`Txn::fence`] takes the place of that lock.
//! - The renewal, release and outcome of a guard, and the key of a [`Registration`], are not fenced
//!   by an enclosing lock or item.
//!
//! # When nodes fail
//!
//! - A request is retried until its timeout, through an election or a restart of the daemon, and at
//!   the next socket if [`Config`] has several. A write is retried only if the node can detect the
//!   duplicate: in raft mode, and in causal mode if there is one socket.
//! - If a write fails, [`Error::applied`] says whether it took effect: `No`, `Yes` or `Unknown`.
//! - A watch resumes by itself. In raft mode, it neither skips nor repeats a change, and it fails
//!   if the changes that it missed have been compacted. [`Watch`] describes the other modes.
//! - A [`Follower`] keeps its last state, says that it is not current, and then catches up.
//! - A [`Registration`] stores its entry again if that has expired.
//! - An [`Observer`] of an election waits out any outage, and then reports the current leader.
//! - A [`Lease`] and a [`LockGuard`] renew themselves. If renewal fails, they report the loss
//!   before the cluster can give the lock to another client.
//!
//! Transactions, conditions, leases, locks, `follow`, `register`, `once` and queues need keys in
//! raft mode, which is the default.
//!
//! # Other operations
//!
//! [`Client::call`] sends any operation of the [`protocol`], and returns its typed answer.

mod blocking;
mod config;
mod election;
mod follow;
mod key_value;
mod lease;
mod once;
mod queue;
#[doc(hidden)]
pub mod raw;
mod service;
mod shared_methods;
#[cfg(feature = "tokio")]
pub mod tokio;
mod txn;
mod watch;

pub use blocking::follow::Follower;
pub use blocking::once::OnceGuard;
pub use blocking::queue::{Queue, QueueItem};
pub use blocking::register::Registration;
pub use blocking::{Client, Lease, List, LockGuard, Observer, Watcher};
pub use config::Config;
#[doc(hidden)]
pub use config::UnixSocketTransport;
pub use distdb_protocol::client::{Error, ErrorKind};
pub use distdb_protocol::identity::LeaseId;
/// The requests and answers of the control protocol, for [`Client::call`].
pub use distdb_protocol::ops as protocol;
pub use distdb_protocol::ops::compare::Relation;
pub use distdb_protocol::ops::failure::{Applied, ErrorCode};
pub use distdb_protocol::ops::omitted::Omitted;
pub use distdb_protocol::ops::request::op;
pub use distdb_protocol::ops::watching::EventKind;
pub use election::Leader;
pub use follow::{Follow, Snapshot};
pub use key_value::{Entry, Put, Range, Written};
pub use lease::Lock;
pub use once::Once;
pub use queue::Take;
pub use service::Service;
pub use txn::{Compare, Op, OpResult, Txn, TxnResult};
pub use watch::{Changes, Event, Watch};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeDoctests;
