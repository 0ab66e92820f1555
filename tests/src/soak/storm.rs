//! The storm test: clients, peers and disks at or beyond their limits. Each scene has its own
//! cluster.
//!
//! A scene only generates load or faults. The requirements are the same for nearly all scenes, and
//! `StormHarness` checks them.

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

mod causal;
mod clients;
mod disks;
mod harness;
mod mixed_faults;
mod raft;
mod two_clusters;
mod watchers;

use std::fs;
use std::path::Path;
use std::time::Instant;

use crate::sim::dice::Dice;
use crate::soak::Options;
use harness::StormHarness;

/// What happens.
#[derive(Debug, Clone, Copy)]
pub struct StormScenario {
    /// What it is called on a command line.
    name: &'static str,
    act: ScenarioBody,
}

#[derive(Debug, Clone, Copy)]
enum ScenarioBody {
    /// On a cluster that is judged as all are.
    OnStage { has_small_disks: bool, act: fn(&mut StormHarness, &mut Dice) },
    /// On clusters of its own, which it judges itself.
    Alone(fn(&Path, &mut Dice)),
}

/// All there are.
const SCENES: &[StormScenario] = &[
    scene("everything", mixed_faults::ask_for_everything),
    scene("long-entries", |harness, _| raft::write_long_entries(harness)),
    scene("large-outcomes", |harness, _| raft::remember_outcomes(harness)),
    scene("large-claims", |harness, _| raft::claim(harness)),
    scene("parked", |harness, _| causal::wait_for_the_future(harness)),
    scene("deletions", |harness, _| raft::delete_large_values(harness)),
    scene("long-names", |harness, _| raft::delete_long_names(harness)),
    scene("unfinished", |harness, _| watchers::leave_lines_unfinished(harness)),
    scene("unread", |harness, _| watchers::read_nothing(harness)),
    scene("cut-off", |harness, _| raft::propose_while_cut_off(harness)),
    scene("lease-names", |harness, _| raft::take_all_names(harness)),
    scene("watchers", |harness, _| watchers::watch(harness)),
    scene("waiters", |harness, _| watchers::wait_for_acks(harness)),
    on_small_disks("full-follower", |harness, _| disks::fill_a_follower(harness)),
    on_small_disks("full-catch-up", |harness, _| disks::catch_up_without_space(harness)),
    on_small_disks("full-restart", |harness, _| disks::restart_without_space(harness)),
    on_small_disks("all-full", |harness, _| disks::fill_all(harness)),
    StormScenario { name: "meetings", act: ScenarioBody::Alone(two_clusters::meet) },
];

const fn scene(name: &'static str, act: fn(&mut StormHarness, &mut Dice)) -> StormScenario {
    StormScenario { name, act: ScenarioBody::OnStage { has_small_disks: false, act } }
}

const fn on_small_disks(
    name: &'static str,
    act: fn(&mut StormHarness, &mut Dice),
) -> StormScenario {
    StormScenario { name, act: ScenarioBody::OnStage { has_small_disks: true, act } }
}

/// The scenes of a `storm`, or the one with that name.
pub fn scenes(name: &str) -> Vec<StormScenario> {
    let is_meant = |scene: &&StormScenario| name == "storm" || scene.name == name;
    SCENES.iter().filter(is_meant).copied().collect()
}

/// Plays these scenes, in an order that the seed decides, until the time is over; one at least.
///
/// # Panics
///
/// If a promise is broken.
pub fn run(options: &Options, scenes: &[StormScenario]) {
    let began = Instant::now();
    let mut dice = Dice::new(options.seed);
    let mut deck = Vec::new();
    for number in 1_u64.. {
        if deck.is_empty() {
            deck = scenes.to_vec();
        }
        let scene = deck.swap_remove(dice.below(deck.len()));
        scene.play(&options.dir.join(format!("storm{number}")), &mut dice);
        if began.elapsed() >= options.time {
            return;
        }
    }
}

impl StormScenario {
    /// Plays it, and judges what is left.
    fn play(self, dir: &Path, dice: &mut Dice) {
        println!("storm: {}", self.name);
        fs::create_dir_all(dir).expect("the run has a directory");
        match self.act {
            ScenarioBody::OnStage { has_small_disks, act } => {
                let Some(mut harness) = StormHarness::set(dir, has_small_disks) else { return };
                act(&mut harness, dice);
                harness.judge();
            }
            ScenarioBody::Alone(act) => act(dir, dice),
        }
        let _ = fs::remove_dir_all(dir);
    }
}
