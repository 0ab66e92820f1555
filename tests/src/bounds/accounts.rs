//! Generates requests at the size limits for etcd users and roles.

use distdb_protocol::ops::etcd_auth::{
    AuthChange, AuthQuery, AuthQuestion, Binary, EtcdAccess, EtcdPermission, NAME_BYTES_MAX,
};
use distdb_protocol::ops::request::Request;

use crate::bounds::Bounds;

impl Bounds<'_> {
    pub(super) fn of_accounts(&mut self, op: &str) -> Request {
        let role = "r".repeat(self.dice.pick(&[0, 1, NAME_BYTES_MAX, NAME_BYTES_MAX + 1]));
        if op == "etcd_auth" {
            return Request::EtcdAuth(AuthQuery::new(AuthQuestion::Role(role)));
        }
        let key = Binary(self.value().into());
        let permission =
            EtcdPermission { access: EtcdAccess::Read, key, range_end: Binary::default() };
        Request::EtcdAuthChange(match self.dice.below(5) {
            0 => AuthChange::AddRole { role },
            1 => AuthChange::DeleteRole { role },
            2 => AuthChange::AddUser { user: role, hash: None },
            3 => AuthChange::GrantRole { user: role.clone(), role },
            _ => AuthChange::GrantPermission { role, permission },
        })
    }
}
