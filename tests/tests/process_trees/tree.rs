//! Draws a tree of processes, as shell scripts that start each other and the program `stand_in`.

use tests::sim::dice::Dice;

/// The most scripts and launchers above a server.
const DEPTH_MAX: usize = 3;

/// The signals with which a stop may begin.
const TRAPPED: &str = "TERM INT USR2";

/// The name of each stand-in that a trap starts during the stop.
pub(super) const CLEANUP: &str = "cleanup";

/// The name of the stand-in that belongs to another user.
pub(super) const SURVIVOR: &str = "survivor";

#[derive(Debug, Default)]
pub(super) struct Tree {
    /// The command that starts the tree.
    pub(super) root: String,
    /// The name and the text of each script.
    pub(super) scripts: Vec<(String, String)>,
    /// How many stand-ins run once the tree has started.
    pub(super) stand_in_count: usize,
    /// Whether a process of the tree reads a pipe.
    pub(super) has_pipe: bool,
}

impl Tree {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let mut tree = Self::default();
        tree.root = tree.draw_command(dice, 0);
        tree
    }

    /// Adds an orphan that distdb can't signal.
    pub(super) fn add_survivor(&mut self) {
        self.stand_in_count += 1;
        let script = format!("(stand_in {SURVIVOR} unkillable &); exec {}", self.root);
        self.root = format!("sh {}", self.add_script(script));
    }

    pub(super) fn script_whose_child_ignores_term() -> Self {
        let mut tree = Self::default();
        let server = tree.add_stand_in("ignore");
        tree.root = format!("sh {}", tree.add_script(format!("{server}; exit")));
        tree
    }

    /// A simple command without quotes, which keeps running until it is stopped.
    fn draw_command(&mut self, dice: &mut Dice, depth: usize) -> String {
        if dice.below(DEPTH_MAX) < depth {
            return self.add_stand_in(draw_reaction(dice));
        }
        match dice.below(8) {
            0 => format!("setsid --wait {}", self.draw_command(dice, depth + 1)),
            1 => format!("timeout 1h {}", self.draw_command(dice, depth + 1)),
            2 | 3 => self.draw_launcher(dice, depth),
            _ => {
                let text = self.draw_script(dice, depth);
                format!("sh {}", self.add_script(text))
            }
        }
    }

    fn draw_launcher(&mut self, dice: &mut Dice, depth: usize) -> String {
        let reaction = dice.pick(&["forward", "forward", "abandon", "0", "400", "ignore"]);
        let mut command = self.add_stand_in(reaction);
        for _ in 0..=dice.below(2) {
            let child = self.draw_command(dice, depth + 1);
            command = format!("{command} {}", self.add_script(format!("exec {child}")));
        }
        command
    }

    fn draw_script(&mut self, dice: &mut Dice, depth: usize) -> String {
        let child = self.draw_command(dice, depth + 1);
        let cleanup = format!("stand_in {CLEANUP} {}", draw_reaction(dice));
        match dice.below(14) {
            0 => format!("exec {child}"),
            1 | 2 => format!("{child}; exit"),
            3 => format!("trap 'kill $!' {TRAPPED}; {child} & until wait; do :; done"),
            4 => format!("trap '{cleanup}; exit' {TRAPPED}; {child} & wait"),
            // The substitution waits until the cleanup command has started. Until its exec, it
            // has the shell's signal handler, which would swallow a TERM.
            5 => format!("trap ': $({cleanup} &); exit' {TRAPPED}; {child} & wait"),
            6 => format!("{child} & {} & wait", self.draw_command(dice, depth + 1)),
            7 => {
                self.has_pipe = true;
                format!("{child} | {}", self.draw_command(dice, depth + 1))
            }
            8 => format!("setsid --fork {child}; exec {}", self.draw_command(dice, depth + 1)),
            9 | 10 => format!("trap 'exit 0' {TRAPPED}; {child}; exit"),
            // The portable form of `exec > >(logger)`.
            11 | 12 => {
                self.has_pipe = true;
                let logger = self.add_stand_in("logger");
                let fifo = format!("fifo{}", self.stand_in_count);
                let start = format!("mkfifo {fifo}; {logger} <{fifo} & exec 3>{fifo}");
                format!("{start}; trap '{cleanup}; exit' {TRAPPED}; {child} & wait $!")
            }
            _ => format!("({child} &); exec {}", self.draw_command(dice, depth + 1)),
        }
    }

    /// Returns the stand-in's command.
    fn add_stand_in(&mut self, reaction: &str) -> String {
        self.stand_in_count += 1;
        format!("stand_in p{} {reaction}", self.stand_in_count)
    }

    /// Returns the script's name.
    fn add_script(&mut self, text: String) -> String {
        let name = format!("s{}", self.scripts.len() + 1);
        self.scripts.push((name.clone(), text));
        name
    }
}

/// A server's shutdown time in milliseconds, or that it ignores a stop.
fn draw_reaction(dice: &mut Dice) -> &'static str {
    dice.pick(&["0", "400", "1500", "ignore", "ignore"])
}
