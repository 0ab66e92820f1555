//! Runs nodes of several clusters side by side, at addresses that the test chooses.

use std::path::PathBuf;

use crate::cluster::LocalCluster;
use crate::cluster::daemon::Daemon;

impl LocalCluster {
    /// Nodes that have nothing in common until they are told, in a directory that stays.
    pub fn strangers_in(dir: PathBuf) -> Self {
        Self { flags: Vec::new(), daemons: Vec::new(), dir, _temporary: None }
    }

    /// Another node, which does not run yet.
    pub fn add_stranger(&mut self) -> usize {
        let name = format!("node{}", self.daemons.len() + 1);
        self.daemons.push(Daemon {
            data_dir: self.dir.join(&name),
            name,
            dir: self.dir.clone(),
            listen: String::new(),
            flags: Vec::new(),
            founding: Vec::new(),
            process: None,
            is_paused: false,
        });
        self.daemons.len() - 1
    }

    /// Starts a node that does not run, at this address and told this, and does not wait for it.
    pub fn launch_at(&mut self, node: usize, address: String, founding: Vec<String>) {
        let daemon = &mut self.daemons[node];
        daemon.listen = address;
        daemon.founding = founding;
        daemon.launch();
    }
}
