//! Limits the rate at which a user of the socket, or an agent's role, can guess etcd passwords.

use std::collections::BTreeMap;
use std::time::Duration;

use common::node::Node;
use common::ops::etcd_auth::{AuthQuery, AuthQuestion};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::request::{Call, Request};
use common::ops::urls::MemberUrls;
use common::time::{Time, millis};

/// After so many failures, one attempt is checked in each [`INTERVAL`]. That is twice what a gateway
/// allows an address, so one of its clients can't lock out the others.
const BURST: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(250);

/// By Unix user or role, and by etcd user: when all failures will be forgotten. Only etcd users who
/// exist are counted, which bounds its size.
#[derive(Default)]
pub(crate) struct LoginThrottle(BTreeMap<(String, String), Time>);

impl LoginThrottle {
    /// Counts a wrong login. Above the limit, it refuses right and wrong ones alike.
    pub(crate) fn check(&mut self, node: &Node, now: Time, call: &Call) -> Result<(), Failure> {
        let Request::EtcdAuth(AuthQuery { ask: AuthQuestion::Login { user, hash }, .. }) =
            call.request.unwrapped()
        else {
            return Ok(());
        };
        // The limit would show a caller who is denied anyway which users exist.
        let is_limited = node.permit(&mut call.clone()).is_ok() && !is_gateway(node, call);
        let Some(caller) = call.user.as_ref().filter(|_| is_limited) else {
            return Ok(());
        };
        let pair = (caller.actor.user().to_owned(), user.clone());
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

/// The member's own gateway limits each client address. A limit on their sum would lock users out.
fn is_gateway(node: &Node, call: &Call) -> bool {
    let announcement = Call::new(Request::MemberUrls(MemberUrls::new(Vec::new())));
    node.permit(&mut Call { user: call.user.clone(), ..announcement }).is_ok()
}
