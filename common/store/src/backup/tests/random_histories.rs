//! Compares random histories of a continuous backup with a model: the list of all states that the
//! cluster had. `TEST_SEEDS=1000 cargo test -p distdb-store random_histories` runs more seeds.

use distdb_protocol::ops::keys::Moment;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::fixture::BackupFixture;
use super::write_elsewhere;
use crate::backup::follow::Folder;
use crate::backup::timeline::{Cover, Span};
use crate::backup::{Contents, Doubt, verify_chain};
use crate::kv::state::State;

const KEEP: &str = "12s:3s,40s:10s,10m:25s";
const OLDER_SPANS_MS: [(u64, u64); 2] = [(40_000, 10_000), (600_000, 25_000)];

/// Every moment that the timeline calls restorable restores to the model's state, and every other
/// is refused or has a warning. A connected follower misses nothing, and thinning keeps each step.
#[test]
fn every_moment_is_restored_exactly_or_not_silently() {
    let mut exact = 0;
    let seeds = crate::test_sampling::seeds(20);
    for seed in &seeds {
        let mut run = RandomBackupRun::new(*seed);
        for number in 0..250 {
            run.act(number);
        }
        exact += run.check();
    }
    assert!(exact > 20 * seeds.len(), "{exact} exact moments say too little");
}

struct RandomBackupRun {
    seed: u64,
    dice: ChaCha8Rng,
    world: BackupFixture,
    /// The contents from each true time on.
    states: Vec<(u64, Contents)>,
    /// The offset of the leader's clock from each true time on.
    offsets: Vec<(u64, i64)>,
    /// When the follower takes its next step.
    due_ms: u64,
    /// The leader's time at its last step, if nothing has disturbed it since.
    undisturbed_ms: Option<u64>,
    /// The leader's times between two such steps.
    followed: Vec<u64>,
}

impl RandomBackupRun {
    fn new(seed: u64) -> Self {
        let mut world = BackupFixture::new(KEEP);
        world.send(r#"{"op":"mode_set","prefix":"c/","mode":"causal"}"#);
        world.send(r#"{"op":"mode_set","prefix":"b/","mode":"broadcast"}"#);
        let dice = ChaCha8Rng::seed_from_u64(seed);
        let states = vec![(0, world.contents())];
        Self {
            seed,
            dice,
            world,
            states,
            offsets: vec![(0, 0)],
            due_ms: 0,
            undisturbed_ms: None,
            followed: Vec::new(),
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.dice.next_u64() % bound
    }

    fn act(&mut self, number: u64) {
        let pause_ms = if self.below(40) == 0 { self.below(20_000) } else { self.below(200) };
        self.pass(pause_ms + 1);
        match self.below(100) {
            0..68 => {
                let line = self.request(number);
                self.world.send(&line);
            }
            68..84 => write_elsewhere(
                number + 1,
                &mut self.world.node.causal,
                &mut self.world.node.broadcast,
            ),
            84..90 => self.world.compact(),
            90..93 => self.world.node.take_snapshot(),
            _ => self.disturb(),
        }
        self.states.push((self.world.now_ms, self.world.contents()));
    }

    fn request(&mut self, number: u64) -> String {
        let key = self.below(5);
        let lease = 1 + self.below(3);
        let ttl_ms = 1_000 << self.below(8);
        let put = format!(r#""op":"put","key":"k{key}","value":"{number}""#);
        let lease = format!(r#""lease":"{lease}""#);
        let members = match self.below(16) {
            0 | 1 => put,
            2 => format!(r#"{put},"ttl_ms":{ttl_ms}"#),
            3 => format!("{put},{lease}"),
            4 => format!(r#"{put},"once":"job{number}""#),
            5 => format!(r#""op":"delete","key":"k{key}""#),
            6 => format!(r#""op":"txn","then":[{{{put}}},{{"op":"incr","key":"n"}}]"#),
            7 => format!(r#""op":"lease_grant","ttl_ms":{ttl_ms},{lease}"#),
            8 => format!(r#""op":"lease_grant_unlogged","ttl_ms":{ttl_ms},{lease}"#),
            9 => format!(r#""op":"lease_keep_alive",{lease}"#),
            10 => format!(r#""op":"lease_revoke",{lease}"#),
            11 | 12 => format!(r#""op":"lock","name":"l{}",{lease}"#, key % 2),
            13 => format!(r#""op":"unlock","name":"l{}",{lease}"#, key % 2),
            14 => format!(r#""op":"mode_set","prefix":"m{number}/","mode":"causal""#),
            _ if key < 3 => {
                format!(r#""op":"access_allow","who":"u{key}","rights":["read"],"yes":true"#)
            }
            _ => format!(r#""op":"access_remove","who":"u{}","yes":true"#, key - 3),
        };
        format!("{{{members}}}")
    }

    fn disturb(&mut self) {
        self.undisturbed_ms = None;
        match self.below(7) {
            0 => self.world.restart_node(),
            1 => self.world.node.skip(),
            2 => {
                // A new leader has another clock.
                self.world.offset_ms = [-5_000, -20, 0, 20, 5_000][self.below(5) as usize];
                self.offsets.push((self.world.now_ms, self.world.offset_ms));
            }
            3 | 4 => {
                self.world.kill_follower();
                self.due_ms = self.world.now_ms + self.below(6_000);
            }
            5 => self.due_ms = self.world.now_ms + self.below(6_000),
            _ => {
                let fuse = self.below(12);
                self.world.directory.fuse.set(Some(fuse));
            }
        }
    }

    fn pass(&mut self, time_ms: u64) {
        let end_ms = self.world.now_ms + time_ms;
        while self.due_ms < end_ms {
            self.world.now_ms = self.world.now_ms.max(self.due_ms);
            let confirms = self.below(8) == 0;
            let stepped_ms = self.world.follow(confirms).then(|| self.world.unix_ms());
            let before_ms = std::mem::replace(&mut self.undisturbed_ms, stepped_ms);
            self.followed.extend(before_ms.zip(stepped_ms).map(|(one, next)| one.midpoint(next)));
            self.due_ms = self.world.now_ms + 500;
        }
        self.world.now_ms = self.world.now_ms.max(end_ms) + 1;
    }

    /// Returns the number of moments that were restored without a warning.
    fn check(&mut self) -> usize {
        self.world.directory.fuse.set(None);
        assert!(self.world.follow(true));
        let seed = self.seed;
        let directory = self.world.directory.clone();
        let (scans, spans) = directory.survey();
        for scan in scans {
            assert!(scan.damage.is_none(), "seed {seed}: {scan:?}");
            verify_chain(scan.chain, |name| directory.open(name)).unwrap();
        }
        assert_eq!(directory.restore(None).unwrap().0.hash(), self.world.contents().hash());
        self.check_coverage(&spans);
        let mut moments = Vec::new();
        for span in &spans {
            let from = span.from.unix_ms;
            let to = span.to.unix_ms;
            moments.extend([from - 1, from, from + self.below(to - from + 1)].map(Moment::UnixMs));
        }
        for at in (0..self.states.len()).rev().step_by(5) {
            let Contents { unix_ms, state, .. } = &self.states[at].1;
            moments.extend([Moment::UnixMs(*unix_ms), Moment::Revision(state.revision)]);
        }
        moments.into_iter().filter(|moment| self.check_moment(*moment, &spans)).count()
    }

    fn check_coverage(&self, spans: &[Span]) {
        let seed = self.seed;
        let all = self.world.directory.unthinned().survey().1;
        for time in self.followed.iter().filter(|time| self.readings(**time).len() == 1) {
            let covers = covers(&all, *time);
            // A section has one cover, also for the idle time before a disturbance.
            let is_covered =
                covers.iter().any(|cover| *cover != Cover::Gap) || self.is_idle_at(*time, &all);
            assert!(is_covered, "seed {seed}: {time} was followed, but is {covers:?}");
        }
        // The follower's clock, and a later leader's, may be ahead.
        let now_ms = self.world.now_ms + 5_000;
        for (age_ms, step_ms) in OLDER_SPANS_MS {
            for time in
                ((now_ms - age_ms).div_ceil(step_ms)..now_ms / step_ms).map(|step| step * step_ms)
            {
                let is_needed = covers(&all, time) == [Cover::Exact];
                let is_kept = covers(spans, time).contains(&Cover::Exact);
                assert!(is_kept || !is_needed, "seed {seed}: the step at {time} was deleted");
            }
        }
    }

    /// Whether nothing has changed between the start of the gap around a time, and that time.
    fn is_idle_at(&self, time: u64, spans: &[Span]) -> bool {
        let gap = spans.iter().find(|span| (span.from.unix_ms..span.to.unix_ms).contains(&time));
        let revision = self.state_at(self.readings(time)[0]).state.revision;
        gap.is_none_or(|gap| gap.from.revision == revision)
    }

    /// Returns whether it was restored without a warning.
    fn check_moment(&self, moment: Moment, spans: &[Span]) -> bool {
        let outcome = self.world.directory.restore(Some(moment));
        let context = format!(
            "seed {}: {moment:?}: {:?}",
            self.seed,
            outcome.as_ref().map(|restored| &restored.1)
        );
        let is_silent = outcome.as_ref().is_ok_and(|(_, warnings)| warnings.is_empty());
        if let Moment::UnixMs(time) = moment {
            let covers = covers(spans, time);
            let is_exact = covers.iter().all(|cover| matches!(cover, Cover::Exact | Cover::Point));
            let is_end =
                spans.iter().any(|span| [span.from.unix_ms, span.to.unix_ms].contains(&time));
            let is_promised = is_exact && !covers.is_empty();
            assert!(is_silent || !is_promised, "{context} in {covers:?}");
            assert!(is_promised || is_end || !is_silent, "{context} in {covers:?}");
        }
        let Ok((restored, warnings)) = outcome else { return false };
        let has = |is_it: fn(&Doubt) -> bool| warnings.iter().any(is_it);
        if has(|doubt| matches!(doubt, Doubt::Gap(_) | Doubt::End(_) | Doubt::Twice(_))) {
            return false;
        }
        let fits = |true_ms: u64| {
            let model = &self.state_at(true_ms).state;
            let has_others = || self.had_others(&restored, true_ms);
            restored.state.store == model.store
                && if has(|doubt| matches!(doubt, Doubt::Tables(_))) {
                    has(|doubt| matches!(doubt, Doubt::Leases(..))) || has_ttls(&restored, model)
                } else {
                    has_tables(&restored.state, model) && (!is_silent || has_others())
                }
        };
        let times = self.true_times(moment, spans);
        let offsets = &self.offsets;
        assert!(
            times.iter().copied().any(fits),
            "{context}: {times:?} by {offsets:?} in {spans:?}"
        );
        is_silent
    }

    /// The true times that a moment may mean.
    fn true_times(&self, moment: Moment, spans: &[Span]) -> Vec<u64> {
        let revision = match moment {
            Moment::UnixMs(time) => return self.readings(time),
            Moment::Revision(revision) => revision,
        };
        let ends = self.states.iter().skip(1).map(|(time, _)| time - 1).chain([self.world.now_ms]);
        let its = self
            .states
            .iter()
            .zip(ends)
            .filter(|((_, contents), _)| contents.state.revision == revision);
        let its: Vec<_> = its.flat_map(|((start, _), end)| [*start, end]).collect();
        // Before a gap, the backup may end before the revision does.
        let is_cut =
            spans.iter().any(|span| span.cover == Cover::Gap && span.from.revision == revision);
        if is_cut { its } else { its.last().copied().into_iter().collect() }
    }

    /// The true times at which the leader's clock read `time`, or jumped over it.
    fn readings(&self, time: u64) -> Vec<u64> {
        let mut readings = Vec::new();
        for (at, (start, offset)) in self.offsets.iter().enumerate() {
            let reading = time.saturating_add_signed(-offset);
            let next = self.offsets.get(at + 1);
            match next.filter(|(end, _)| *end <= reading) {
                None if reading >= *start => readings.push(reading),
                Some((end, next)) if time < end.saturating_add_signed(*next) => readings.push(*end),
                None | Some(_) => {}
            }
        }
        readings
    }

    fn state_at(&self, true_ms: u64) -> &Contents {
        &self.states[self.states.partition_point(|(time, _)| *time <= true_ms) - 1].1
    }

    /// Whether the keys of other modes are those of the two seconds up to a true time.
    fn had_others(&self, restored: &Contents, true_ms: u64) -> bool {
        // A clock that was set back by 40 ms is not noticed.
        let first = true_ms.saturating_sub(2_040);
        let last = true_ms + 40;
        let later = self.states.iter().filter(|(time, _)| (first..=last).contains(time));
        let mut models = later.map(|(_, contents)| contents).chain([self.state_at(first)]);
        models.any(|model| model.other_hashes() == restored.other_hashes())
    }
}

fn covers(spans: &[Span], time: u64) -> Vec<Cover> {
    let has = |Span { cover, from, to }: &&Span| {
        let has_end = from.unix_ms == to.unix_ms || *cover == Cover::Ambiguous;
        (from.unix_ms..to.unix_ms + u64::from(has_end)).contains(&time)
    };
    spans.iter().filter(has).map(|span| span.cover).collect()
}

fn has_tables(one: &State, other: &State) -> bool {
    (&one.leases, &one.locks, &one.once) == (&other.leases, &other.locks, &other.once)
        && (one.modes.rows(), &one.rules) == (other.modes.rows(), &other.rules)
}

/// Whether each key with a lease of its own has its true TTL. Other ids are used again.
fn has_ttls(restored: &Contents, model: &State) -> bool {
    let mut own = model.leases.iter().filter(|(id, lease)| lease.is_own && id.0 > 3);
    own.all(|(id, lease)| {
        restored
            .state
            .leases
            .get(id)
            .is_some_and(|restored_lease| restored_lease.ttl_ms == lease.ttl_ms)
    })
}
