//! The extension module `distdb._native`, which gives Python the tokio client of `distdb-client`.
//!
//! Each operation returns a [`task::Task`] at once. The classes in `package/distdb` wait for it,
//! either by blocking or in asyncio, so each operation is written only here. Its doc comment
//! becomes the docstring of both.
//!
//! *Invariants*
//!
//! - The runtime's thread never takes the GIL, and never holds a Python object.
//! - Nothing waits while it holds the GIL, not even a destructor.
//! - No code that is written in Python is called from here, not even an `__init__`. Such code may
//!   hand over the GIL, and at exit Python then ends a daemon thread by unwinding its stack, which
//!   crashes the process if Rust is on it.
//! - A forked child neither uses nor drops what belongs to its parent's runtime. It only reads the
//!   keys of inherited followers.

mod arguments;
mod blocks;
mod classes;
mod client;
mod failure;
mod fence;
mod follower;
mod fork;
mod guard;
mod item;
mod log;
mod queue;
mod registration;
mod results;
mod runtime;
mod setting;
mod stream;
mod task;
mod txn;
mod worker;

// The GIL keeps `os.fork` from copying one of this module's mutexes while it is locked. The module
// `fork` does that for those that other threads lock.
#[pyo3::pymodule(gil_used = true)]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        client::Client,
        follower::Follower,
        guard::Guard,
        log::next_log_record,
        queue::Queue,
        setting::{parse_flag, parse_json, parse_number, parse_text},
        stream::Stream,
        task::{Task, Wakeups},
        txn::{Compare, Op},
        worker::Worker,
    };

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
        crate::classes::import(module.py())?;
        crate::fork::install_handlers()?;
        crate::runtime::stop_at_exit()
    }
}
