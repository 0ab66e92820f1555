//! The policy that decides who votes, who leads and who stays a member. None of it affects safety,
//! and none of it knows [`Raft`](super::Raft): `placement` gathers the facts, and takes the steps.
//!
//! ```text
//! Facts: one MemberStatus for each member ─▶ decide ─▶ the next step, and what is still pending
//! ```
//!
//! Every member decides on its own facts, for `health`, `explain` and its own stop. Only the leader
//! takes the step.
//!
//! # The rules
//!
//! 1. **Claims.** Each voter has a claim to a seat, and so has each observer that may vote, has
//!    caught up, has space and is not stopping. The best claims get the seats; among equal ones,
//!    the zones decide, and then a voter keeps its vote.
//!
//!    | claim | of a voter that | of an observer that |
//!    |---|---|---|
//!    | firm | is none of the others | has been fit for the shortest probation |
//!    | outgoing | was swapped, or has `--observer` | |
//!    | new | | has not been fit for that long |
//!    | impaired | | has a slow disk, or lacks a link to a voter |
//!    | overdue | flaps, or stays behind | |
//!    | unreliable | | is on probation after a failure |
//!    | gone | has been down or stalled for its time | |
//!
//! 2. **Stops.** If a stopping voter leaves no sound majority, and a move can keep one, voters get
//!    no time: they are judged as observers are. The stopping ones wait until no move is left.
//! 3. **Order.** A voter that does not work is demoted first, so that no majority has to do without
//!    two. Otherwise the successor is promoted, and then the voter with the worst claim is demoted.
//!    A leader hands over instead of demoting itself.
//! 4. **Trial.** A vote moves only after the successor and a majority of the next voters have
//!    stored a recent entry. An idle disk may hang unnoticed. In a stop, an observer that is
//!    slow at it is impaired.
//! 5. **Reservations.** A seat that was freed for a namesake is kept for it, except in a stop.
//! 6. **Removal.** A non-voter that has been down for its `--forget-after` is removed.
//! 7. **The leader's zone.** A leader outside it hands over to a firm volunteer from there.
//!
//! `tests/tests/operator.rs` states the properties that these rules must have, and checks them.

pub(super) mod absences;
mod decision;
pub(super) mod probation;
pub(super) mod reservations;
mod selection;
pub(super) mod status;
pub(super) mod stops;

pub(super) use decision::{Decision, Step, decide, successors_in_time};
