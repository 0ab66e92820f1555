//! A seeded simulation of `exec --rollout`: up to 20 machines run against a model of the store,
//! with random changes and faults. The [parent module](super) defines the terms and rules.
//!
//! # Properties
//!
//! 1. **Damage is bounded.** While `failed` names a state, no turn for that state begins. A failure
//!    is recorded once its process reaches the store, and before the next turn. `good` never moves
//!    to a state that a process still waits for, or back to one that was never good.
//! 2. **No silent wait.** Once faults end, all processes run the current state, or `failed` says
//!    why not.
//! 3. **A fix is never refused.** A process whose check has already failed keeps the newest state
//!    while its command runs, and does not halt the rollout.
//! 4. **A start does not loop.** A command that exits at its start gets the current state, unless
//!    that is halted. A failing check waits for its turn. A command that exits with 0 is not run
//!    again, and the next start on its host gets the current state.
//! 5. **`wait rollout` is accurate.** It succeeds only if `good` is current, no process holds or
//!    awaits the lock, and every listed process runs the current state. A sick process that is
//!    behind is ignored, with a warning, once the lock has been free for 3 s. A process that leaves
//!    the list while it is behind causes a warning.
//! 6. **No needless wait.** A turn that can't halt the rollout ends once its check has passed for
//!    3 s, or for `--min-healthy` if that is shorter. `good` still waits for `--min-healthy`. Only
//!    a process whose last check failed skips the check before its turn.
//! 7. **Records of an earlier cluster are ignored.** After the cluster was rebuilt, imported or
//!    restored, commands start, and no process writes a revision of the earlier cluster.
//! 8. **`good` moves back one step at most,** to the state that it named just before.
//! 9. **An OOM kill of a worker is a failure** in the sense of property 1, however the command ends
//!    afterwards. Kills that the command survives, as it did with its previous state, halt nothing.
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
    let number = |name| env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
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
        fleet.exhaust_memory();
        fleet.kill_units();
    }
}
