//! Limits the rate at which a user of the socket, or an agent's role, can guess etcd passwords.

use std::collections::BTreeMap;
use std::time::Duration;

use common::node::Node;
use common::ops::etcd_auth::{AuthQuery, AuthQuestion};
use common::ops::failure::{ErrorCode, Failure};
use common::ops::request::{Call, Request};
use common::ops::urls::MemberUrls;
use common::time::{Time, millis};

/// After this many failed logins, only one attempt per [`INTERVAL`] is checked. A gateway allows
/// each client address half of that, so one address can't lock out the others.
const BURST: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(250);

/// For each pair of a caller (a Unix user or a role) and an etcd user, the time at which its failed
/// logins will all have expired. Only existing etcd users are counted, which bounds the map's size.
#[derive(Default)]
pub(crate) struct LoginThrottle(BTreeMap<(String, String), Time>);

impl LoginThrottle {
    /// Counts a login with a wrong password. Above the limit, refuses right and wrong passwords
    /// alike.
    pub(crate) fn check(&mut self, node: &Node, now: Time, call: &Call) -> Result<(), Failure> {
        let Request::EtcdAuth(AuthQuery { ask: AuthQuestion::Login { user, hash }, .. }) =
            call.request.unwrapped()
        else {
            return Ok(());
        };
        // Don't throttle a caller who is denied anyway: the limit would reveal which users exist.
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

/// Whether the caller is the member's own gateway, which throttles each client address itself. A
/// limit on all its clients together would lock users out.
fn is_gateway(node: &Node, call: &Call) -> bool {
    let announcement = Call::new(Request::MemberUrls(MemberUrls::new(Vec::new())));
    node.permit(&mut Call { user: call.user.clone(), ..announcement }).is_ok()
}
