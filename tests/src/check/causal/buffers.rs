//! Bounded buffers: the writes that a node keeps for others, and those that wait for delivery, stay
//! within their limits despite absent nodes and reordering.
//!
//! Source: pitfall L3.

use common::modes::causal::Causal;

/// See `causal/replication/delivery.rs`.
const WAITING_MAX: u64 = 8_192;

pub(super) fn judge(state: &Causal, log_bytes_max: u64) -> Result<(), String> {
    let status = state.status();
    if status.log_bytes > log_bytes_max {
        return Err(format!("the log has {} bytes, and takes {log_bytes_max}", status.log_bytes));
    }
    if status.waiting > WAITING_MAX {
        return Err(format!("{} writes wait, and {WAITING_MAX} may", status.waiting));
    }
    Ok(())
}
