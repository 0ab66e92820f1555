//! The policy that decides who votes, who leads and who stays a member. None of it affects safety,
//! and none of it depends on [`Raft`](super::Raft): the module `placement` gathers the facts, and
//! carries out the steps.
//!
//! ```text
//! Facts: one MemberStatus for each member ─▶ decide ─▶ the next step, and what is still pending
//! ```
//!
//! Every member evaluates its own facts, for `health`, `explain` and its own stop. Only the leader
//! carries out the step.
//!
//! A *seat* is one of the configured number of votes. An *observer* is a member that does not vote.
//! A *successor* is an observer that is to be promoted.
//!
//! # The rules
//!
//! 1. **Claims.** A *claim* ranks a member for a seat; the table lists the claims from best to
//!    worst. Each voter has a claim, and so has each observer that may vote, has caught up, has
//!    disk space and is not stopping. The best claims get the seats. Among equal claims, the spread
//!    over zones decides, and then a voter keeps its vote.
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
//! 2. **Stops.** If a stopping voter would leave no majority of healthy voters, and moving a vote
//!    can keep one, voters get no grace period: they are ranked by their present state, as
//!    observers are. The stopping voters wait until no move is left.
//! 3. **Order.** A voter that is down is demoted before its successor is promoted, so that a
//!    failure of the successor can't leave two voters down. The demotion waits until a majority of
//!    the other voters will keep running until the seat is filled. If no voter is down, the
//!    successor is promoted first, and then the voter with the worst claim is demoted. A leader
//!    transfers its leadership instead of demoting itself.
//! 4. **Trial.** A vote moves only after the successor and a majority of the next voters have
//!    stored a recent log entry, the *trial entry*, because an idle disk may hang unnoticed. During
//!    a stop or a vacancy, an observer that is slow to store the entry counts as impaired.
//! 5. **Vacancy.** A demotion that empties a seat is also the trial entry for that seat, and
//!    stopping voters wait until the seat is filled. Once the demotion has committed, the best
//!    healthy observer that has stored it is promoted. If there is none, the successor is promoted
//!    anyway, even if it is stopping. If the successor has failed, or a new leader does not know
//!    which member it was, the demoted voter gets the seat back. That costs nothing: three voters
//!    need no larger majority than two, and the third may return. If a stop needs the seat (rule
//!    2), an observer that is impaired or on probation comes before the successor and the demoted
//!    voter, provided that the leader who demoted that voter knows that it has stored the demotion.
//! 6. **Reservations.** If a voter was removed so that a new node with the same name can replace
//!    it, its seat is kept for that name, unless a stop needs the seat (rule 2).
//! 7. **Removal.** A non-voter that has been down for its `--forget-after` is removed.
//! 8. **The leader's zone.** A leader outside the zone that is configured for leaders transfers its
//!    leadership to a healthy, steady voter from that zone that has offered to lead.
//!
//! `tests/tests/operator.rs` states the properties that these rules must have, and checks them.
//!
//! # Not done
//!
//! - No joint consensus (thesis §4.3), so a seat is empty from the demotion until its promotion is
//!   stored. If one of the two remaining voters crashes, is cut off, or reaches the deadline of its
//!   stop in that time, writes need both of them back.
//! - The leader does not wait for an impaired observer, or one on probation, to store the demotion.
//!   If such a successor hangs just after its trial, it may still be promoted.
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
