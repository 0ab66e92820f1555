//! The data directory of an agent. It holds the agent's private key, and its enrolment, which says
//! how to find the cluster.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use common::node::files::RECORD;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::args::defaults::AGENT_ENROLMENT as ENROLMENT;
use crate::directories;
use crate::disk::temp_file::TempFile;
use crate::tls::NodeTlsIdentity;

const KEY: &str = "agent.key";

/// An agent's data directory, which stays locked for as long as this value exists.
pub(crate) struct AgentDir {
    path: PathBuf,
    _lock: File,
}

impl AgentDir {
    /// Locks the directory, and reads the agent's key. A new agent first generates the key.
    pub(crate) fn open(path: &Path) -> anyhow::Result<(Self, NodeTlsIdentity)> {
        let directory = Self { path: path.to_owned(), _lock: directories::take(path, 0o700)? };
        if !path.join(KEY).exists() && !exists(path) {
            directory.write(KEY, &NodeTlsIdentity::generate()?)?;
        }
        let key = NodeTlsIdentity::read(&read_file(&path.join(KEY))?.unwrap_or_default());
        Ok((directory, key.with_context(|| damaged(&path.join(KEY)))?))
    }

    pub(crate) fn save(&self, enrolment: &impl Serialize) -> anyhow::Result<()> {
        self.write(ENROLMENT, &serde_json::to_vec(enrolment)?)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
        let written = TempFile::create(&self.path, name, true)
            .and_then(|mut file| file.write(bytes).and_then(|()| file.rename(name)));
        written.with_context(|| format!("can't write {}", self.path.join(name).display()))
    }
}

/// Whether the directory is that of an enrolled agent.
pub(crate) fn exists(directory: &Path) -> bool {
    directory.join(ENROLMENT).exists()
}

/// Reads the enrolment that [`AgentDir::save`] has stored; `None` if there is none.
pub(crate) fn read<T: DeserializeOwned>(directory: &Path) -> anyhow::Result<Option<T>> {
    ensure!(
        !directory.join(RECORD).exists(),
        "{} holds the data of a member; for --agent, remove that member and empty the directory",
        directory.display()
    );
    let path = directory.join(ENROLMENT);
    let parsed = read_file(&path)?.map(|bytes| serde_json::from_slice(&bytes));
    parsed.transpose().with_context(|| damaged(&path))
}

fn read_file(path: &Path) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("can't read {}", path.display())),
    }
}

fn damaged(path: &Path) -> String {
    format!(
        "{} is missing or damaged; empty the directory, and enrol with a token from distdbctl \
         member invite --agent ROLE --name NAME",
        path.display()
    )
}
