//! Authorizes the watches of etcd's users, and ends those whose user has lost the permission.
//!
//! A running watch outlasts a change of its user's password. An anonymous one outlasts the start of
//! authentication, because etcd's clients never resume a cancelled watch.

use std::collections::BTreeMap;

use distdb_protocol::ops::etcd_auth::EtcdUser;
use distdb_protocol::ops::failure::Failure;
use distdb_protocol::ops::request::Request;

use super::Node;
use crate::step::{Effects, RequestId};

/// The open watches that name an etcd user.
#[derive(Debug, Default)]
pub(super) struct EtcdWatches {
    open: BTreeMap<RequestId, EtcdWatch>,
    /// The digest of the users and roles against which the watches were last checked.
    checked: u64,
}

#[derive(Debug)]
pub(super) struct EtcdWatch {
    user: EtcdUser,
    request: Box<Request>,
}

impl EtcdWatches {
    pub(super) fn track(&mut self, id: RequestId, watch: EtcdWatch) {
        self.open.insert(id, watch);
    }

    pub(super) fn forget(&mut self, id: RequestId) {
        self.open.remove(&id);
    }
}

impl Node {
    /// Authorizes the watch of an etcd user, and removes that user from `request`. Returns what to
    /// track once the watch has begun.
    pub(super) fn authorize_watch(
        &self,
        request: &mut Request,
    ) -> Result<Option<EtcdWatch>, Failure> {
        let (Some(user), Some(raft_mode)) = (request.take_etcd_user(), &self.raft_mode) else {
            return Ok(None);
        };
        self.mode_of("")?;
        raft_mode.state().authorize(Some(&user), request)?;
        let user = EtcdUser { credential: None, ..user };
        Ok((!user.name.is_empty()).then(|| EtcdWatch { user, request: Box::new(request.clone()) }))
    }

    /// Ends the watches that a change of etcd's users or roles has made unauthorized.
    pub(super) fn review_etcd_watches(&mut self, effects: &mut Effects<Self>) {
        let Some(raft_mode) = &self.raft_mode else { return };
        let state = raft_mode.state();
        let digest = state.accounts.digest();
        if std::mem::replace(&mut self.etcd_watches.checked, digest) == digest {
            return;
        }
        let refused = self.etcd_watches.open.iter().filter_map(|(id, watch)| {
            Some((*id, state.authorize(Some(&watch.user), &watch.request).err()?))
        });
        for (id, refusal) in refused.collect::<Vec<_>>() {
            self.end_watch(id, Some(refusal.into()), effects);
        }
    }
}
