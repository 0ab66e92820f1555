//! Random histories in which a clock is wrong by hours or decades, in either direction.

use distdb_protocol::ops::keys::Moment;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::fixture::BackupFixture;
use crate::backup::Doubt;

const KEEP: &str = "12s:3s,2m:20s";
const RECENT_MS: u64 = 12_000;
const OLDEST_MS: u64 = 120_000;
const STEP_MS: u64 = 20_000;

const HOUR_MS: i64 = 3_600_000;

/// The first leads to 1970.
const ERRORS_MS: [i64; 6] =
    [-1_799_999_000_000, -30 * HOUR_MS, -HOUR_MS, HOUR_MS, 30 * HOUR_MS, 1_000_000_000_000];

/// While the leader's or the follower's clock is right, nothing is deleted that the retention
/// promises. Where recorded times go backwards, a time gives the right state, or does not do so
/// silently: in the backup, and in history.
#[test]
fn one_right_clock_is_enough() {
    for seed in crate::test_sampling::seeds(50) {
        let mut run = WrongClockRun::new(seed);
        for _ in 0..12 {
            run.change_clocks();
            let seconds = 1 + run.below(25);
            run.write_for(seconds);
            run.check_retention();
        }
        run.check_times();
    }
}

#[test]
fn old_backups_are_deleted_again_after_a_wrong_time() {
    for error_ms in
        ERRORS_MS.into_iter().filter(|error_ms| *error_ms < 0 || *error_ms > 30 * HOUR_MS)
    {
        let mut run = WrongClockRun::new(1);
        run.write_for(15);
        // A board that leads, and runs the backup.
        run.world.offset_ms = error_ms;
        run.world.own_offset_ms = error_ms.min(0);
        run.write_for(5);
        run.world.offset_ms = 0;
        run.world.own_offset_ms = 0;
        run.write_for(4);
        run.check_retention();
        run.write_for(200);
        assert!(run.world.directory.chains().len() <= 14, "{error_ms}");
    }
}

struct WrongClockRun {
    seed: u64,
    dice: ChaCha8Rng,
    world: BackupFixture,
    /// The true time of each revision, and its recorded one.
    writes: Vec<(u64, u64, u64)>,
}

impl WrongClockRun {
    fn new(seed: u64) -> Self {
        let mut world = BackupFixture::new(KEEP);
        assert!(world.follow(true));
        Self { seed, dice: ChaCha8Rng::seed_from_u64(seed), world, writes: Vec::new() }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.dice.next_u64() % bound
    }

    fn change_clocks(&mut self) {
        let error_ms = ERRORS_MS[self.below(ERRORS_MS.len() as u64) as usize];
        let wrong = self.below(3);
        self.world.offset_ms = if wrong == 0 { error_ms } else { 0 };
        self.world.own_offset_ms = if wrong == 1 { error_ms } else { 0 };
        if self.below(2) == 0 {
            self.world.kill_follower();
        }
    }

    fn write_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let revision = self.world.put("k", &self.writes.len().to_string());
            self.writes.push((self.world.now_ms, self.world.unix_ms(), revision));
            self.world.idle(1);
        }
    }

    fn revision_at(&self, true_ms: u64) -> Option<u64> {
        self.writes.iter().rev().find(|write| write.0 <= true_ms).map(|write| write.2)
    }

    fn check_retention(&self) {
        let now_ms = self.world.now_ms;
        let recent = (now_ms - RECENT_MS..now_ms).step_by(2_000);
        let steps =
            ((now_ms - OLDEST_MS).next_multiple_of(STEP_MS)..now_ms).step_by(STEP_MS as usize);
        for revision in recent.chain(steps).filter_map(|true_ms| self.revision_at(true_ms)) {
            let restored = self.world.directory.restore(Some(Moment::Revision(revision)));
            let seed = self.seed;
            assert!(restored.is_ok(), "seed {seed}: revision {revision} was deleted");
        }
    }

    fn check_times(&self) {
        let seed = self.seed;
        let history = &self.world.node.state.history;
        let goes_back = !self.writes.is_sorted_by_key(|write| write.1);
        assert_eq!(history.set_back().is_some(), goes_back, "seed {seed}");
        if self.world.directory.chains().is_sorted_by_key(|chain| chain.unix_ms) {
            return;
        }
        for (true_ms, _, revision) in self.writes.iter().step_by(7) {
            let moment = Moment::UnixMs(true_ms + 100);
            let Ok((restored, warnings)) = self.world.directory.restore(Some(moment)) else {
                continue;
            };
            let has_warned = warnings.iter().any(|warning| matches!(warning, Doubt::Clock(_)));
            assert!(has_warned || restored.state.revision == *revision, "seed {seed}: {moment:?}");
        }
    }
}
