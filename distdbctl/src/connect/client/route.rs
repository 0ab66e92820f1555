//! Connects the client library to nodes, and adds Ctrl-C handling and a note while it waits for a
//! daemon.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use distdb_client::raw::Transport;
use distdb_protocol::client::{Error, ErrorKind};

use crate::connect::client::connection::NodeConnection;
use crate::connect::client::sockets;
use crate::connect::interrupt;
use crate::flags::GlobalFlags;
use crate::output::CliOutputStreams;

/// Opens connections to the nodes that a command's flags select.
#[derive(Debug, Clone)]
pub(crate) struct NodeConnector {
    pub(crate) globals: Arc<GlobalFlags>,
    /// Whether to catch Ctrl-C once a write is sent, so that the command can report that the write
    /// may have been applied.
    pub(crate) guards_writes: bool,
}

impl Transport for NodeConnector {
    type Channel = NodeConnection;

    fn sockets(&self) -> Result<Vec<PathBuf>, Error> {
        Ok(sockets::several(&self.globals)?)
    }

    fn open(&self, socket: &Path, deadline: Instant) -> Result<NodeConnection, Error> {
        let mut connection = NodeConnection::open(&self.globals, socket, deadline)?;
        if self.guards_writes {
            connection.interrupt_writes_by(interrupt::catch);
        }
        Ok(connection)
    }

    fn pause(&self, duration: Duration) -> Result<(), Error> {
        interrupt::pause(duration).map_err(|_| Error::new(ErrorKind::Interrupted, "interrupted"))
    }

    fn on_absent(&self, error: &Error) {
        let what = error.message();
        let timeout = humantime::format_duration(self.globals.timeout);
        CliOutputStreams::new(&self.globals)
            .note(&format!("{what}; waiting for it for up to {timeout}"));
    }
}
