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
//!    that is halted. A failing check waits for its turn. A command that exits with 0 is not run
//!    again, and the next start on its host gets the current state.
//! 5. **`wait rollout` tells the truth.** It succeeds only if `good` is current, nobody holds or
//!    awaits the lock, and every listed process runs the current state. A sick one that lags is
//!    excused, and named, once the lock has been free for 3 s. One that leaves the list is named.
//! 6. **Nobody waits for nothing.** A turn that can halt nothing ends once its check has passed for
//!    3 s, or for `--min-healthy` if that is shorter. `good` still waits for `--min-healthy`. Only
//!    a process whose last check failed skips the check before its turn.
//! 7. **A foreign record is no record.** After the cluster was rebuilt, imported or restored,
//!    commands start, and no process writes a revision of the earlier cluster.
//! 8. **`good` moves back one step at most,** to the state that it named just before.
//!
//! `FIRST_SEED` and `TEST_SEEDS` choose the seeds, and `SHOW_EVENTS=1` prints every step.

#![expect(clippy::print_stdout, reason = "a failed test shows its seed and its steps")]

mod checks;
mod faults;
mod fleet;
mod replacement;
mod store;
mod waiter;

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
        fleet.return_after_absence();
        fleet.repair_crash_loop();
        fleet.kill_units();
    }
}
