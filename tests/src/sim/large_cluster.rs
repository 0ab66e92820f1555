//! Measures failure detection in large clusters: how many messages an idle member sends, how soon
//! all members notice a failure, and how often a healthy member is suspected.
//!
//! The simulation uses real nodes with the daemon's default timeouts. It omits disks, clients and
//! the usual checkers, whose cost grows with the square of the number of members.

mod network;
mod seed;

use std::fmt;
use std::time::Duration;

use distdb_protocol::key::Key;
use distdb_protocol::ops::request::Request;
use distdb_store::check::Violation;
use network::{LargeCluster, TrafficCounts, id_of};

use super::lab::Lab;

/// How long each of the scenes lasts that count messages or mistakes.
const SCENE: Duration = Duration::from_secs(10);

/// The time within which every member must notice a failure.
pub const DETECTION_MAX: Duration = Duration::from_secs(5);

/// A rotation of probes takes less than this for each member.
const ROTATION_STEP: Duration = Duration::from_millis(500);

/// How long the links may take to come back.
const HEALING_MAX: Duration = Duration::from_secs(20);

/// The share of messages that a lossy network drops. Nothing sends them again, as TCP would.
const LOSS: f64 = 0.05;

/// A pause that must close no link.
const PAUSE: Duration = Duration::from_millis(500);

/// The measurements of one run. A detection time lasts from the fault until the last member has
/// closed the affected link.
#[derive(Debug, Clone)]
pub struct DetectionResults {
    /// The messages per second that an idle member sends: the median and the maximum over all
    /// members.
    pub idle: (f64, f64),
    /// The time to detect that the last member hangs. That member is an observer, if there are any.
    pub hung: Duration,
    /// The time to detect that the leader hangs. In a cluster without a leader, the first member
    /// hangs.
    pub hung_leader: Duration,
    /// The time to detect that up to ten members with adjacent ids hang at once.
    pub hung_group: Duration,
    /// The time until both sides detect a partition that cuts off a tenth of the members.
    pub partition: Duration,
    /// The time until a link that works in only one direction is reported and closed.
    pub one_way: Duration,
    /// The false suspicions under message loss, and the median member's messages per second.
    pub lossy: (FalseSuspicions, f64),
    /// The false suspicions while one member after another pauses briefly.
    pub paused: FalseSuspicions,
}

/// Counts how often healthy members were probed, suspected or disconnected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FalseSuspicions {
    /// The probes that asked for an answer, including repeated ones.
    pub probes: u64,
    /// How often a member was reported as suspected. Only clusters with a log report suspicions.
    pub suspicions: u64,
    /// How often a member closed its end of a link.
    pub closed: u64,
}

/// Runs all failure scenarios on a cluster of `members` members, which must be at least four.
///
/// # Errors
///
/// Fails if a failure was not detected in time, or the cluster did not recover.
pub fn run(lab: Lab, members: usize, seed: u64) -> Result<DetectionResults, Violation> {
    let mut sim = LargeCluster::new(seed::nodes(lab, members, seed), seed);
    sim.connect_all();
    heal(&mut sim)?;
    sim.take_counts();
    sim.pass(SCENE);
    let counts = sim.take_counts();
    if mistakes(&counts).suspicions + counts.closed > 0 {
        return Err(Violation { property: "an idle cluster is calm", what: format!("{counts:?}") });
    }
    let last = members - 1;
    let group: Vec<usize> = (members - (members / 4).min(10)..members).collect();
    let hung = hang(&mut sim, &[last])?;
    let leader = sim.leader();
    Ok(DetectionResults {
        idle: rates(&counts),
        hung,
        hung_leader: hang(&mut sim, &[leader])?,
        hung_group: hang(&mut sim, &group)?,
        partition: partition(&mut sim, members - members.div_ceil(10))?,
        one_way: one_way(&mut sim, last, members / 2)?,
        lossy: lose(&mut sim)?,
        paused: pause(&mut sim),
    })
}

/// Measures how soon an observer notices a dead link when it forwards a request. One after another,
/// three observers lose all packets to and from the leader, and then receive a read. Returns the
/// longest time that an observer took to close the link, so that it can dial again.
///
/// # Errors
///
/// Fails if an observer kept the dead link for as long as it takes to probe every member, or the
/// cluster did not recover.
pub fn forward_over_dead_links(members: usize, seed: u64) -> Result<Duration, Violation> {
    let mut sim = LargeCluster::new(seed::nodes(Lab::Raft, members, seed), seed);
    sim.connect_all();
    let rotation = ROTATION_STEP * u32::try_from(members).expect("a few hundred");
    let mut longest = Duration::ZERO;
    for observer in members - 3..members {
        heal(&mut sim)?;
        let leader = sim.leader();
        sim.blocked.extend([(observer, leader), (leader, observer)]);
        sim.request(observer, Request::get(Key::try_from("a").expect("a key"), None));
        let took = wait(&mut sim, rotation, "a dead link to the leader is closed", |sim| {
            !sim.is_linked(observer, leader)
        })?;
        longest = longest.max(took);
    }
    Ok(longest)
}

fn hang(sim: &mut LargeCluster, victims: &[usize]) -> Result<Duration, Violation> {
    for victim in victims {
        sim.pause(*victim);
    }
    let took = wait(sim, DETECTION_MAX, "a hung member is given up by all", |sim| {
        let mut others = (0..sim.len()).filter(|at| !victims.contains(at));
        others.all(|at| victims.iter().all(|victim| !sim.is_linked(at, *victim)))
    })?;
    for victim in victims {
        sim.resume(*victim);
    }
    heal(sim).map(|()| took)
}

/// Cuts off the members from `first` on.
fn partition(sim: &mut LargeCluster, first: usize) -> Result<Duration, Violation> {
    let members = sim.len();
    let across = (0..first).flat_map(|one| (first..members).map(move |other| (one, other)));
    let ends: Vec<_> = across.flat_map(|(one, other)| [(one, other), (other, one)]).collect();
    sim.blocked.extend(&ends);
    let took = wait(sim, DETECTION_MAX, "both sides see a partition", |sim| {
        ends.iter().all(|(at, peer)| !sim.is_linked(*at, *peer))
    })?;
    heal(sim).map(|()| took)
}

fn one_way(sim: &mut LargeCluster, from: usize, to: usize) -> Result<Duration, Violation> {
    sim.blocked.insert((from, to));
    let rotation = ROTATION_STEP * u32::try_from(sim.len()).expect("a few hundred");
    let name = sim.node(to).hello().name;
    let took = wait(sim, rotation, "a one-way link is named", |sim| {
        // It is named before it is closed, but a status is too dear to ask for all the time.
        !sim.is_linked(to, from)
    })?;
    let peers = sim.status(from).peers;
    let suspicion =
        peers.into_iter().find(|peer| peer.name == name).and_then(|peer| peer.suspicion);
    if suspicion.as_ref().is_none_or(|suspicion| suspicion.hears_us != Some(false)) {
        let what = format!("{} shows {suspicion:?} for {name}", id_of(from));
        return Err(Violation { property: "a one-way link is named", what });
    }
    heal(sim).map(|()| took)
}

fn lose(sim: &mut LargeCluster) -> Result<(FalseSuspicions, f64), Violation> {
    sim.take_counts();
    sim.loss = LOSS;
    sim.pass(SCENE);
    let counts = sim.take_counts();
    heal(sim).map(|()| (mistakes(&counts), rates(&counts).0))
}

fn pause(sim: &mut LargeCluster) -> FalseSuspicions {
    sim.take_counts();
    for _ in 0..SCENE.as_millis() / (2 * PAUSE.as_millis()) {
        let victim = sim.draw_member();
        sim.pause(victim);
        sim.pass(PAUSE);
        sim.resume(victim);
        sim.pass(PAUSE);
    }
    mistakes(&sim.take_counts())
}

/// Ends all faults, and lets the suspicions fade.
fn heal(sim: &mut LargeCluster) -> Result<(), Violation> {
    sim.blocked.clear();
    sim.loss = 0.0;
    wait(sim, HEALING_MAX, "the cluster heals", LargeCluster::is_whole)?;
    sim.pass(DETECTION_MAX / 2);
    let phase = sim.draw_time(PAUSE * 2);
    sim.pass(phase);
    Ok(())
}

/// Returns how long it takes until `is_over`.
fn wait(
    sim: &mut LargeCluster,
    most: Duration,
    property: &'static str,
    is_over: impl Fn(&LargeCluster) -> bool,
) -> Result<Duration, Violation> {
    const STEP: Duration = Duration::from_millis(50);
    let mut waited = Duration::ZERO;
    while !is_over(sim) {
        if waited >= most {
            return Err(Violation { property, what: format!("not within {most:?}") });
        }
        sim.pass(STEP);
        waited += STEP;
    }
    Ok(waited)
}

/// The median and the maximum of the members' messages in a second.
fn rates(counts: &TrafficCounts) -> (f64, f64) {
    let mut sent = counts.sent.clone();
    sent.sort_unstable();
    let rate = |at: usize| sent[at] as f64 / SCENE.as_secs_f64();
    (rate(sent.len() / 2), rate(sent.len() - 1))
}

fn mistakes(counts: &TrafficCounts) -> FalseSuspicions {
    FalseSuspicions { probes: counts.probes, suspicions: counts.suspicions, closed: counts.closed }
}

impl fmt::Display for DetectionResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { idle: (median, most), lossy: (lossy, rate), paused, .. } = self;
        writeln!(
            f,
            "idle: {median:.1} messages a second from the median member, {most:.1} at most"
        )?;
        for (what, took) in [
            ("a hung member is down everywhere", self.hung),
            ("a hung leader is down everywhere", self.hung_leader),
            ("a hung group is down everywhere", self.hung_group),
            ("both sides see a partition", self.partition),
            ("a one-way link is named and closed", self.one_way),
        ] {
            writeln!(f, "{what} after {:.2} s", took.as_secs_f64())?;
        }
        writeln!(f, "{:.0} % loss: {lossy}; {rate:.1} messages a second", LOSS * 100.0)?;
        write!(f, "pauses of {PAUSE:?}: {paused}")
    }
}

impl fmt::Display for FalseSuspicions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { probes, suspicions, closed } = self;
        write!(f, "{probes} probes, {suspicions} false suspicions, {closed} link ends closed")
    }
}
