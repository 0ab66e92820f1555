//! Runs up to 20 machines against a model of the store, through faults that a seed chooses.
//!
//! # Properties
//!
//! 1. **Damage is bounded.** While `failed` names a state, no turn for it begins. A failure is
//!    recorded once its process has contact, and before the next turn. `good` never moves to a
//!    state that a process still waits for, or back to one that was never good.
//! 2. **No silent wait.** Once faults end, all processes run the current state, or `failed` says
//!    why not.
//! 3. **A repair is never refused.** A process whose check has already failed keeps the newest
//!    state while its command runs, and halts nobody.
//! 4. **A start does not loop.** A command that exits at its start gets the current state, unless
//!    that is halted. A failing check waits for its turn.
//!
//! `FIRST_SEED` and `TEST_SEEDS` choose the seeds, and `SHOW_EVENTS=1` prints every step.

#![expect(clippy::print_stdout, reason = "a failed test shows its seed and its steps")]

mod checks;
mod faults;
mod fleet;
mod store;

use std::env;

use crate::cmd::jobs::exec::rollout::simulation::fleet::SimulatedFleet;

#[test]
fn rollouts_keep_their_properties() {
    let number = |name| env::var(name).ok().and_then(|it| it.parse::<u64>().ok());
    let first = number("FIRST_SEED").unwrap_or(1);
    for seed in first..first + number("TEST_SEEDS").unwrap_or(150) {
        println!("seed {seed}; to repeat it: make sim-rollout FIRST={seed} SEEDS=1");
        let mut fleet = SimulatedFleet::new(seed);
        fleet.play_faults();
        fleet.end_faults();
        fleet.check_outcome();
        fleet.repair();
        fleet.repair_crash_loop();
        fleet.kill_units();
    }
}
