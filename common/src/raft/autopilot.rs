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
//!    | stopped | stopped cleanly, and may be rebooting | |
//!    | impaired | | has a slow disk, or lacks a link to a voter |
//!    | overdue | flaps, or stays behind | |
//!    | unreliable | | is on probation after a failure |
//!    | gone | has been down or stalled for `--seat-after` | |
//!
//! 2. **Stops.** If a stopping voter leaves no sound majority, and a move can keep one, voters get
//!    no time: they are judged as observers are. The stopping ones wait until no move is left.
//! 3. **Order.** A voter that does not work is demoted first, so that no majority has to do without
//!    two. That waits for a majority of the other voters that will stay until the seat is filled.
//!    If all voters work, the successor is promoted first, and then the voter with the worst claim
//!    is demoted. A leader hands over instead of demoting itself.
//! 4. **Trial.** A vote moves only after the successor and a majority of the next voters have
//!    stored a recent entry. An idle disk may hang unnoticed. In a stop or a vacancy, an observer
//!    that is slow at it is impaired.
//! 5. **Vacancy.** A demotion that empties a seat is also the trial entry for that seat, and
//!    stopping voters wait until the seat is filled. Once the demotion has committed, the best
//!    sound observer that has stored it is promoted. If there is none, the successor is promoted
//!    anyway, even if it is stopping. If the successor has failed, or a new leader does not know
//!    it, the demoted voter gets the seat back. Three voters need no larger majority than two, and
//!    the third may return.
//! 6. **Reservations.** A seat that was freed for a namesake is kept for it, except in a stop.
//! 7. **Removal.** A non-voter that has been down for its `--forget-after` is removed.
//! 8. **The leader's zone.** A leader outside it hands over to a firm volunteer from there.
//!
//! `tests/tests/operator.rs` states the properties that these rules must have, and checks them.
//!
//! # Not done
//!
//! - No joint consensus (thesis §4.3), so a seat is empty from the demotion until its promotion is
//!   stored. If one of the two remaining voters crashes, is cut off, or reaches the deadline of its
//!   stop in that time, writes need both of them back. A leader or a follower of release 0.6.0 does
//!   not wait for the promotion, so its clean stop can have the same effect.
//! - A slow disk does not weaken a voter's claim. An impaired observer that had to be promoted
//!   keeps its vote when a sound member returns.

pub(super) mod absences;
mod decision;
pub(super) mod probation;
pub(super) mod reservations;
mod selection;
pub(super) mod status;
pub(super) mod stops;

pub(super) use decision::{Decision, Step, decide, successors_in_time};
