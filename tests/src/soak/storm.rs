//! The storm test: clients, peers and disks at or beyond their limits. Each scene has its own
//! cluster.
//!
//! A scene only generates load or faults. The requirements are the same for nearly all scenes, and
//! `Stage` checks them.

#![expect(clippy::print_stdout, reason = "a program for a terminal")]

mod causal;
mod clients;
mod disks;
mod two_clusters;
mod raft;
mod harness;
mod watchers;
mod mixed_faults;

use std::fs;
use std::path::Path;
use std::time::Instant;

use crate::sim::dice::Dice;
use crate::soak::Options;
use harness::Stage;

/// What happens.
#[derive(Debug, Clone, Copy)]
pub struct Scene {
    /// What it is called on a command line.
    name: &'static str,
    act: Act,
}

#[derive(Debug, Clone, Copy)]
enum Act {
    /// On a cluster that is judged as all are.
    OnStage { has_small_disks: bool, act: fn(&mut Stage, &mut Dice) },
    /// On clusters of its own, which it judges itself.
    Alone(fn(&Path, &mut Dice)),
}

/// All there are.
const SCENES: &[Scene] = &[
    scene("everything", mixed_faults::ask_for_everything),
    scene("long-entries", |stage, _| raft::write_long_entries(stage)),
    scene("large-outcomes", |stage, _| raft::remember_outcomes(stage)),
    scene("large-claims", |stage, _| raft::claim(stage)),
    scene("parked", |stage, _| causal::wait_for_the_future(stage)),
    scene("deletions", |stage, _| raft::delete_large_values(stage)),
    scene("long-names", |stage, _| raft::delete_long_names(stage)),
    scene("unfinished", |stage, _| watchers::leave_lines_unfinished(stage)),
    scene("unread", |stage, _| watchers::read_nothing(stage)),
    scene("cut-off", |stage, _| raft::propose_while_cut_off(stage)),
    scene("lease-names", |stage, _| raft::take_all_names(stage)),
    scene("watchers", |stage, _| watchers::watch(stage)),
    scene("waiters", |stage, _| watchers::wait_for_acks(stage)),
    on_small_disks("full-follower", |stage, _| disks::fill_a_follower(stage)),
    on_small_disks("full-catch-up", |stage, _| disks::catch_up_without_space(stage)),
    on_small_disks("full-restart", |stage, _| disks::restart_without_space(stage)),
    on_small_disks("all-full", |stage, _| disks::fill_all(stage)),
    Scene { name: "meetings", act: Act::Alone(two_clusters::meet) },
];

const fn scene(name: &'static str, act: fn(&mut Stage, &mut Dice)) -> Scene {
    Scene { name, act: Act::OnStage { has_small_disks: false, act } }
}

const fn on_small_disks(name: &'static str, act: fn(&mut Stage, &mut Dice)) -> Scene {
    Scene { name, act: Act::OnStage { has_small_disks: true, act } }
}

/// The scenes of a `storm`, or the one with that name.
pub fn scenes(name: &str) -> Vec<Scene> {
    let is_meant = |scene: &&Scene| name == "storm" || scene.name == name;
    SCENES.iter().filter(is_meant).copied().collect()
}

/// Plays these scenes, in an order that the seed decides, until the time is over; one at least.
///
/// # Panics
///
/// If a promise is broken.
pub fn run(options: &Options, scenes: &[Scene]) {
    let (began, mut dice) = (Instant::now(), Dice::new(options.seed));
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

impl Scene {
    /// Plays it, and judges what is left.
    fn play(self, dir: &Path, dice: &mut Dice) {
        println!("storm: {}", self.name);
        fs::create_dir_all(dir).expect("the run has a directory");
        match self.act {
            Act::OnStage { has_small_disks, act } => {
                let Some(mut stage) = Stage::set(dir, has_small_disks) else { return };
                act(&mut stage, dice);
                stage.judge();
            }
            Act::Alone(act) => act(dir, dice),
        }
        let _ = fs::remove_dir_all(dir);
    }
}
