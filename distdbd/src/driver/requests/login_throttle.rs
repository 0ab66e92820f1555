//! Limits the rate at which a user of the socket, or an agent's role, can guess etcd passwords.

use std::collections::BTreeMap;
use std::time::Duration;

use common::node::Node;
use distdb_protocol::ops::etcd_auth::{AuthQuery, AuthQuestion};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::request::{Call, Request};
use distdb_protocol::ops::urls::MemberUrls;
use distdb_protocol::time::{Time, millis};

/// How many wrong passwords a caller may try in a burst for one etcd user. After that, the caller
/// gets one attempt per [`INTERVAL`].
///
/// The etcd gateway allows each client address half this burst and half this rate, so that one
/// address can't lock out the others.
const BURST: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(250);

/// Rate-limits failed etcd logins, with a leaky bucket for each pair of caller and etcd user name.
/// A caller is a Unix user or an agent's role. The map's value is the time at which the bucket is
/// empty again.
///
/// Only existing etcd users are tracked, which bounds the map's size.
#[derive(Default)]
pub(crate) struct LoginThrottle(BTreeMap<(String, String), Time>);

impl LoginThrottle {
    /// Rate-limits etcd logins with a wrong password. Once the limit is reached, this also refuses
    /// the right password, so that further guesses reveal nothing.
    pub(crate) fn check(&mut self, node: &Node, now: Time, call: &Call) -> Result<(), Failure> {
        let Request::EtcdAuth(AuthQuery { ask: AuthQuestion::Login { user, hash }, .. }) =
            call.request.unwrapped()
        else {
            return Ok(());
        };
        // Don't throttle a caller who may not send this request at all. Only logins of existing
        // etcd users are throttled, so throttling would show that caller which users exist.
        let is_limited = node.permit(&mut call.clone()).is_ok() && !is_gateway(node, call);
        let Some(caller) = call.user.as_ref().filter(|_| is_limited) else {
            return Ok(());
        };
        let pair = (caller.actor.user_or_role().to_owned(), user.clone());
        let debt = self.0.get(&pair).map_or(Duration::ZERO, |end| now.max(*end).since(now));
        if debt + INTERVAL > BURST * INTERVAL {
            let failure = Failure::new(ErrorCode::Overloaded, "too many logins have failed");
            return Err(failure.retry_after_ms(millis(INTERVAL)));
        }
        if node.is_wrong_password(user, hash) {
            self.0.insert(pair, now + debt + INTERVAL);
        }
        Ok(())
    }
}

/// Whether the caller is this member's etcd gateway. It is recognized by its permission to announce
/// the member's client URLs.
///
/// The gateway is exempt from throttling, because it throttles each client address itself. If its
/// clients shared one limit, one client could lock out the rest.
fn is_gateway(node: &Node, call: &Call) -> bool {
    let announcement = Call::new(Request::MemberUrls(MemberUrls::new(Vec::new())));
    node.permit(&mut Call { user: call.user.clone(), ..announcement }).is_ok()
}
