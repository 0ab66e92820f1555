//! Draws the daemon flags that decide which members vote, and when absent members are removed.

use std::time::Duration;

use common::config::{Policy, Profile as MemberProfile, VotingSettings};
use distdb_protocol::time::millis;

use super::super::dice::Dice;
use super::Profile;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// The settings for zones, observers and absent members, from which each machine's flags are drawn.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    /// How many zones there are; with none, no machine has one.
    zones: usize,
    /// How likely a machine runs with `--observer`.
    observers: f64,
    forget_after: Option<Duration>,
    seat_after_stop: Option<Duration>,
}

impl Profile {
    /// Draws the time after which a stopped voter is replaced. The daemon has one by default.
    pub(in super::super) fn draw_seat_after_stop(&mut self, dice: &mut Dice) {
        let timeouts = dice.pick(&[None, Some(1), Some(1), Some(5)]);
        self.placement.seat_after_stop = timeouts.map(|count| self.pace.election_timeout * count);
    }

    /// Draws zones and `--observer`.
    pub(in super::super) fn draw_zones_and_observers(&mut self, dice: &mut Dice) {
        self.placement.zones = dice.pick(&[0, 2, 3, 3]);
        self.placement.observers = dice.pick(&[0.0, 0.0, 0.3]);
    }

    /// Draws `--forget-after`.
    pub(in super::super) fn draw_forget_after(&mut self, dice: &mut Dice) {
        let timeouts = dice.pick(&[None, None, Some(1), Some(3)]);
        self.placement.forget_after = timeouts.map(|count| self.pace.election_timeout * count);
    }
}

impl Placement {
    /// Whether absent members are removed.
    pub(in super::super) fn forgets(&self) -> bool {
        self.forget_after.is_some()
    }

    /// The flags of a machine. One that creates a cluster can't be an observer.
    pub(in super::super) fn draw_policy(&self, dice: &mut Dice, is_founder: bool) -> Policy {
        let zone = (self.zones > 0).then(|| dice.pick(&ZONES[..self.zones]).to_owned());
        let is_observer = !is_founder && self.observers > 0.0 && dice.chance(self.observers);
        let profile = MemberProfile {
            zone,
            forget_after_ms: self.forget_after.map(millis),
            voting: VotingSettings { is_observer, ..VotingSettings::default() },
        };
        Policy { profile, seat_after_stop: self.seat_after_stop, ..Policy::default() }
    }
}
