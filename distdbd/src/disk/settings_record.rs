//! Records the settings that only an empty node obeys: its token, `--restore` and `--at`.
//!
//! They may stay in the settings of a node with data. But a changed one asks for another cluster or
//! other data, so the node refuses to start. A directory without a record adopts its settings, and
//! a record without a backup's identity adopts the backup that `--restore` names.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use distdb_protocol::identity::{ClusterId, InvitationId};
use distdb_protocol::invitation::token::Token;
use serde::{Deserialize, Serialize};

use crate::args::DaemonArgs;
use crate::disk::backup_identity::BackupIdentity;
use crate::disk::temp_file::TempFile;

const FILE: &str = "settings.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SettingsRecord {
    /// The token's cluster, and its id, which is a hash.
    token: Option<(ClusterId, InvitationId)>,
    #[serde(skip)]
    is_agent_token: bool,
    /// The absolute path of `--restore`, as text.
    restore: Option<String>,
    /// The backup at the path of `--restore`; in a record, the first one that was readable there.
    #[serde(default)]
    backup: Option<BackupIdentity>,
    /// `--at` as it was typed, because `10 min ago` means another time at each start.
    at: Option<String>,
    /// The directory's cluster; `None` while it has joined none.
    #[serde(default)]
    cluster: Option<ClusterId>,
}

impl SettingsRecord {
    /// The current settings of a node in `cluster`, which is `None` for an empty node.
    pub(crate) fn of(args: &DaemonArgs, token: Option<&Token>, cluster: Option<ClusterId>) -> Self {
        let restore = args.restore.as_ref().and_then(|path| std::path::absolute(path).ok());
        Self {
            token: token.map(|token| (token.cluster, token.invitation)),
            is_agent_token: token.is_some_and(|token| token.is_for_agents == Some(true)),
            restore: restore.map(|path| PathBuf::from_iter(&path).to_string_lossy().into_owned()),
            backup: args.restore.as_deref().and_then(BackupIdentity::of),
            at: args.at.clone(),
            cluster,
        }
    }

    /// Fails if these settings ask the node with data in `directory` for something new.
    pub(crate) fn check(&self, directory: &Path) -> anyhow::Result<()> {
        let Some(recorded) = read(directory) else { return Ok(()) };
        let shown = directory.display();
        let is_new = |now: &Option<String>, then| now.is_some() && now != then;
        ensure!(
            !is_new(&self.restore, &recorded.restore) && !is_new(&self.at, &recorded.at),
            "--restore or --at has changed, but {shown} already holds other data. To restore, stop \
             all members and move their data aside; see distdbctl help restore. To keep the data, \
             remove --restore and --at"
        );
        let own = self.cluster.or(recorded.cluster).or(recorded.token.map(|(cluster, _)| cluster));
        // The flag may stay while this cluster's own nightly backups replace the file.
        let is_replaced =
            |(now, then): (BackupIdentity, _)| now != then && Some(now.cluster) != own;
        ensure!(
            !self.backup.zip(recorded.backup).is_some_and(is_replaced),
            "the backup of --restore was replaced, but {shown} already holds other data. To \
             restore it, stop all members and move their data aside; see distdbctl help restore. \
             To keep the data, remove --restore and --at"
        );
        let is_foreign = self.token.zip(own).is_some_and(|((theirs, _), own)| theirs != own);
        ensure!(
            !is_foreign || self.token == recorded.token,
            "--join has a new token of another cluster than the data in {shown}. To join that \
             cluster, remove this member from its old one, and move the directory aside. To stay, \
             remove the token"
        );
        ensure!(
            !self.is_agent_token || self.token == recorded.token,
            "--join has a new token for an agent, but {shown} holds a member's data. To become an \
             agent, remove this member, move the directory aside, and add --agent. To stay, remove \
             the token"
        );
        Ok(())
    }

    /// Records these settings in the locked `directory`. A node with data also keeps the recorded
    /// ones that were removed since, so that they may return.
    pub(crate) fn save(self, directory: &Path, sync: bool) {
        let recorded = read(directory);
        let kept = recorded.clone().filter(|_| self.cluster.is_some()).unwrap_or_default();
        let record = Self {
            token: self.token.or(kept.token),
            is_agent_token: false,
            restore: self.restore.or(kept.restore),
            backup: kept.backup.or(self.backup),
            at: self.at.or(kept.at),
            cluster: self.cluster,
        };
        if recorded.as_ref() == Some(&record) {
            return;
        }
        let bytes = serde_json::to_vec(&record).expect("strings and numbers serialize");
        let written = TempFile::create(directory, FILE, sync)
            .and_then(|mut file| file.write(&bytes).and_then(|()| file.rename(FILE)));
        // A full disk must not stop the node. Its next start tries again.
        if let Err(error) = written {
            tracing::warn!("can't write {}: {error}", directory.join(FILE).display());
        }
    }
}

/// Whether the node in `directory` has started with a valid token.
pub(crate) fn has_token(directory: &Path) -> bool {
    read(directory).is_some_and(|recorded| recorded.token.is_some())
}

fn read(directory: &Path) -> Option<SettingsRecord> {
    serde_json::from_slice(&fs::read(directory.join(FILE)).ok()?).ok()
}
