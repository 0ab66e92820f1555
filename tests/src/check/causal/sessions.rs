//! Session guarantees, as a user of the client library sees them: a read reflects everything that
//! the session has written or read before.
//!
//! The `answers` module checks that a node honours the causal context of a request. This checker
//! verifies that the client library carries that context from one request to the next.
//!
//! Source: Terry et al. 1994; pitfall X5. It catches the mutant `a_session_forgets_its_context`.

use std::collections::BTreeSet;

use distdb_protocol::clock::Dot;
use distdb_protocol::clock::context::Context;
use distdb_protocol::ops::reply::Reply;
use distdb_store::check::Violation;

/// Checks one client session, by remembering the writes that its answers have included.
#[derive(Debug, Default)]
pub struct SessionCheck {
    named: BTreeSet<Dot>,
}

impl SessionCheck {
    /// Checks the session's next reply, and remembers the writes in its context.
    ///
    /// # Errors
    ///
    /// Fails if the reply is a read that lacks a write which the session has already seen.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are writes, or of no key")]
    pub fn on_reply(&mut self, reply: &Reply) -> Result<(), Violation> {
        let context = match reply {
            Reply::Get(get) => get.context.as_ref(),
            Reply::List(list) => list.context.as_ref(),
            Reply::Conflicts(conflicts) => conflicts.context.as_ref(),
            other => other.written().and_then(|written| written.context.as_ref()),
        };
        let Some(context) = context else { return Ok(()) };
        let context: Context = context.parse().expect("a node writes a valid context");
        if reply.written().is_none()
            && let Some(lacking) = self.named.iter().find(|dot| !context.contains(**dot))
        {
            let what = format!("the session has seen {lacking}, and is answered {reply:?}");
            return Err(Violation { property: "a session never goes back", what });
        }
        self.named.extend(context.iter());
        Ok(())
    }
}
