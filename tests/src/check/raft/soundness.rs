//! No false alarms: if disks and messages are intact, no node reports that it has diverged, that a
//! leader contradicts a committed entry, or that a member has lost acknowledged entries.
//!
//! Source: State Machine Safety, Raft Figure 3; pitfalls R20, R21.

use common::observe::{Event, Observed};

pub(super) fn judge(events: &[Observed]) -> Result<(), String> {
    let alarm = events.iter().map(|observed| &observed.event).find(|event| {
        matches!(
            event,
            Event::Diverged { .. } | Event::Contradiction { .. } | Event::FellBack { .. }
        )
    });
    alarm.map_or(Ok(()), |event| Err(format!("{event:?}")))
}
