//! Injects faults into this node's own links, disk and clock, on request (`--enable-faults`).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use distdb_protocol::identity::NodeName;
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::fault::{
    ActiveFault, Direction, Fault, FaultKind, Faults as FaultsReply,
};

/// The network, disk and clock faults that were injected for testing. The event loop and the tasks
/// of all peer links share them. `active` is `None` without `--enable-faults`.
#[derive(Debug, Clone)]
pub(crate) struct FaultInjector {
    active: Option<Arc<Mutex<InjectedFaults>>>,
}

#[derive(Debug, Default)]
struct InjectedFaults {
    rules: Vec<LinkFaultRule>,
    /// The injected delay for each fsync of the log, which simulates a slow disk.
    disk: Duration,
    /// How far the wall clock is set ahead; negative if it is set back.
    clock_offset_ms: i64,
}

/// An injected fault on the link to `peer`, or on all links if `peer` is `None`.
#[derive(Debug, Clone, PartialEq)]
struct LinkFaultRule {
    effect: LinkFaultEffect,
    peer: Option<NodeName>,
    direction: Direction,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum LinkFaultEffect {
    Partition,
    Drop(f64),
    Delay(Duration),
    Duplicate(f64),
    Rate(BandwidthLimit),
}

/// The bytes per second that a connection may send; never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BandwidthLimit(u32);

impl BandwidthLimit {
    /// The most bytes to send in one write: as many as the limit allows in 10 ms.
    pub(crate) fn slice_bytes(self) -> usize {
        self.0.div_ceil(100) as usize
    }

    /// How long sending `bytes` takes at this rate.
    pub(crate) fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64) / self.0
    }
}

/// The direction of a frame on a peer link, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameDirection {
    In,
    Out,
}

/// What fault injection does to one frame on a peer link: drop, duplicate or delay it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameFaultOutcome {
    /// How many times the frame is delivered; 0 if it is dropped.
    pub(crate) copies: u32,
    pub(crate) delay: Duration,
}

impl FrameFaultOutcome {
    pub(crate) const NORMAL: Self = Self { copies: 1, delay: Duration::ZERO };
}

impl FaultInjector {
    pub(crate) fn new(enabled: bool) -> Self {
        Self { active: enabled.then(Arc::default) }
    }

    pub(crate) fn are_enabled(&self) -> bool {
        self.active.is_some()
    }

    /// Whether a fault is injected on any peer link. If not, frames need not be checked for faults.
    pub(crate) fn are_active(&self) -> bool {
        self.with_active(|active| !active.rules.is_empty()).unwrap_or(false)
    }

    /// The delay that an injected fault adds to each sync of the log.
    pub(crate) fn disk_delay(&self) -> Duration {
        self.with_active(|active| active.disk).unwrap_or_default()
    }

    /// How far an injected fault sets the wall clock ahead; negative if it sets the clock back.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.with_active(|active| active.clock_offset_ms).unwrap_or_default()
    }

    fn with_active<T>(&self, look: impl FnOnce(&mut InjectedFaults) -> T) -> Option<T> {
        let active = self.active.as_ref()?;
        let mut active = active.lock().expect("no holder of the faults panics");
        Some(look(&mut active))
    }

    /// Whether an injected partition blocks `peer` in at least one direction, which prevents
    /// connections.
    pub(crate) fn is_cut_off(&self, peer: &NodeName) -> bool {
        let cuts =
            |rule: &LinkFaultRule| rule.effect == LinkFaultEffect::Partition && rule.concerns(peer);
        self.with_active(|active| active.rules.iter().any(cuts)).unwrap_or(false)
    }

    /// The lowest injected bandwidth limit for sending to `peer`, if there is one.
    pub(crate) fn rate(&self, peer: &NodeName) -> Option<BandwidthLimit> {
        let limit = |rule: &LinkFaultRule| match rule.effect {
            LinkFaultEffect::Rate(rate) => rule.concerns(peer).then_some(rate),
            LinkFaultEffect::Partition
            | LinkFaultEffect::Drop(_)
            | LinkFaultEffect::Delay(_)
            | LinkFaultEffect::Duplicate(_) => None,
        };
        self.with_active(|active| active.rules.iter().filter_map(limit).min())?
    }

    /// Decides whether the injected faults drop, duplicate or delay one frame to or from `peer`.
    pub(crate) fn delivery(
        &self,
        peer: &NodeName,
        frame_direction: FrameDirection,
    ) -> FrameFaultOutcome {
        let decide = |active: &mut InjectedFaults| {
            let mut delivery = FrameFaultOutcome::NORMAL;
            for rule in active
                .rules
                .iter()
                .filter(|rule| rule.concerns(peer) && rule.applies_in(frame_direction))
            {
                match rule.effect {
                    LinkFaultEffect::Partition => delivery.copies = 0,
                    LinkFaultEffect::Drop(p) if rand::random_bool(p) => delivery.copies = 0,
                    LinkFaultEffect::Duplicate(p) if rand::random_bool(p) => delivery.copies *= 2,
                    LinkFaultEffect::Delay(delay) => delivery.delay = delay,
                    LinkFaultEffect::Drop(_)
                    | LinkFaultEffect::Duplicate(_)
                    | LinkFaultEffect::Rate(_) => {}
                }
            }
            delivery
        };
        self.with_active(decide).unwrap_or(FrameFaultOutcome::NORMAL)
    }

    /// Applies `fault`, if given, and returns all active faults.
    pub(crate) fn apply(
        &self,
        fault: Option<&Fault>,
        is_member: impl Fn(&str) -> bool,
    ) -> Result<FaultsReply, Failure> {
        if !self.are_enabled() {
            return Err(Failure::new(
                ErrorCode::Denied,
                "fault injection is disabled on this node",
            )
            .with_hint("start distdbd with --enable-faults"));
        }
        let peers = match fault {
            Some(fault) => target_peers(fault, is_member)?,
            None => Vec::new(),
        };
        let faults = self.with_active(|active| {
            for peer in peers {
                active.set(fault.expect("peers come of a fault"), peer);
            }
            active.describe()
        });
        Ok(FaultsReply { faults: faults.unwrap_or_default() })
    }
}

/// Checks `fault`, and returns the peers that it applies to. An element `None` stands for all
/// peers.
fn target_peers(
    fault: &Fault,
    is_member: impl Fn(&str) -> bool,
) -> Result<Vec<Option<NodeName>>, Failure> {
    if fault.kind == FaultKind::Isolate && !fault.peers.is_empty() {
        return Err(Failure::bad_request("isolate does not accept peers; use partition"));
    }
    if matches!(fault.kind, FaultKind::Rate(_)) && fault.direction == Direction::In {
        return Err(Failure::bad_request(
            "rate limits only outgoing traffic; set it on the peer instead",
        ));
    }
    if fault.peers.is_empty() {
        return Ok(vec![None]);
    }
    let name = |text: &String| match text.parse() {
        Ok(name) if is_member(text) => Ok(Some(name)),
        Ok(_) | Err(_) => Err(Failure::bad_request(format!("no other member is named {text:?}"))
            .with_hint("distdbctl members lists them")),
    };
    fault.peers.iter().map(name).collect()
}

impl InjectedFaults {
    fn set(&mut self, fault: &Fault, peer: Option<NodeName>) {
        let effect = match fault.kind {
            FaultKind::Heal => {
                self.rules.retain(|rule| peer.is_some() && rule.peer != peer);
                if peer.is_none() {
                    self.disk = Duration::ZERO;
                    self.clock_offset_ms = 0;
                }
                return;
            }
            FaultKind::Disk(delay) => {
                self.disk = delay;
                return;
            }
            FaultKind::Clock(ms) => {
                self.clock_offset_ms = ms;
                return;
            }
            FaultKind::Isolate | FaultKind::Partition => LinkFaultEffect::Partition,
            FaultKind::Drop(probability) => LinkFaultEffect::Drop(probability),
            FaultKind::Delay(delay) => LinkFaultEffect::Delay(delay),
            FaultKind::Duplicate(probability) => LinkFaultEffect::Duplicate(probability),
            FaultKind::Rate(bytes) => LinkFaultEffect::Rate(BandwidthLimit(bytes.max(1))),
        };
        let is_rate = matches!(effect, LinkFaultEffect::Rate(_));
        let direction = if is_rate { Direction::Out } else { fault.direction };
        let rule = LinkFaultRule { effect, peer, direction };
        self.rules.retain(|other| !other.is_replaced_by(&rule));
        self.rules.push(rule);
    }

    fn describe(&self) -> Vec<ActiveFault> {
        let of_node = |fault: &str, amount: f64| ActiveFault {
            fault: fault.to_owned(),
            peer: "*".to_owned(),
            direction: Direction::Both,
            amount: Some(amount),
        };
        let disk = self.disk.as_secs_f64() * 1_000.0;
        #[expect(clippy::cast_precision_loss, reason = "a line takes no more than is exact")]
        let clock = self.clock_offset_ms as f64;
        let of_node = [("disk", disk), ("clock", clock)]
            .into_iter()
            .filter(|(_, amount)| *amount != 0.0)
            .map(|(fault, amount)| of_node(fault, amount));
        self.rules.iter().map(LinkFaultRule::describe).chain(of_node).collect()
    }
}

impl LinkFaultRule {
    fn concerns(&self, peer: &NodeName) -> bool {
        self.peer.as_ref().is_none_or(|one| one == peer)
    }

    fn applies_in(&self, frame_direction: FrameDirection) -> bool {
        match self.direction {
            Direction::Both => true,
            Direction::In => frame_direction == FrameDirection::In,
            Direction::Out => frame_direction == FrameDirection::Out,
        }
    }

    fn is_replaced_by(&self, later: &Self) -> bool {
        let same_kind =
            std::mem::discriminant(&self.effect) == std::mem::discriminant(&later.effect);
        let covers = later.direction == Direction::Both || later.direction == self.direction;
        same_kind && covers && self.peer == later.peer
    }

    fn describe(&self) -> ActiveFault {
        let (fault, amount) = match self.effect {
            LinkFaultEffect::Partition => ("partition", None),
            LinkFaultEffect::Drop(probability) => ("drop", Some(probability)),
            LinkFaultEffect::Delay(delay) => ("delay", Some(delay.as_secs_f64() * 1_000.0)),
            LinkFaultEffect::Duplicate(probability) => ("duplicate", Some(probability)),
            LinkFaultEffect::Rate(BandwidthLimit(bytes)) => ("rate", Some(bytes.into())),
        };
        ActiveFault {
            fault: fault.to_owned(),
            peer: self.peer.as_ref().map_or("*".to_owned(), ToString::to_string),
            direction: self.direction,
            amount,
        }
    }
}

#[cfg(test)]
mod tests;
