//! Leader completeness: "if a log entry is committed in a given term, then that entry will be
//! present in the logs of the leaders for all higher-numbered terms".
//!
//! Source: Raft §5.4, Figure 3. TLA+: `LeaderCompleteness`. Pitfalls R2, R5.

use common::consensus::Raft;
use distdb_protocol::term::Index;

use super::ledger::CommittedLedger;

/// Judges a new leader.
pub(super) fn judge(ledger: &CommittedLedger, raft: &Raft) -> Result<(), String> {
    for index in raft.log().base().index.0 + 1..=ledger.last_before(raft.term()) {
        let here = raft.log().term_at(Index(index));
        let committed = ledger.term_at(index);
        if here != Some(committed) {
            return Err(format!("entry {index} of {committed:?} is of {here:?} in its log"));
        }
    }
    Ok(())
}
