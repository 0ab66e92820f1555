//! Counts the requests, faults and other events of simulations, to show what the runs exercised.

use std::fmt;
use std::ops::AddAssign;

/// Event counts, for one run or summed over many.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Events that the simulator took from its queue.
    pub events: u64,
    /// Requests that clients sent.
    pub operations: u64,
    /// Runs without message loss or crashes, in which no node may miss a write.
    pub lossless: u64,
    /// Messages that were lost while their connection stayed open.
    pub lost: u64,
    /// Messages that were delivered twice.
    pub duplicated: u64,
    /// Messages that overtook another.
    pub reordered: u64,
    /// Messages that occupied their link for longer than a heartbeat.
    pub long_messages: u64,
    /// Packets stopped by a partition.
    pub blocked: u64,
    /// Network partitions.
    pub partitions: u64,
    /// Connections that were reset.
    pub breaks: u64,
    /// Process crashes.
    pub crashes: u64,
    /// Data directories that were lost in a crash.
    pub wipes: u64,
    /// Injected disk failures.
    pub disk_failures: u64,
    /// Process pauses.
    pub pauses: u64,
    /// Snapshots that were sent to another node.
    pub snapshots_sent: u64,
    /// Nodes that were removed from their cluster.
    pub retired: u64,
    /// Times that a disk was filled up.
    pub full_disks: u64,
    /// Graceful stops of a daemon.
    pub retirements: u64,
    /// Writes that clients made in causal mode.
    pub writes: u64,
    /// Causal writes that were lost because only removed members had them, and which those members
    /// reported as unsent.
    pub lost_by_removal: u64,
    /// Runs in broadcast mode in which a node dropped tombstones before the faults ended.
    pub tombstone_drops: u64,
    /// Causal writes that were held back, because they arrived before a write that they depend on.
    pub held: u64,
    /// Causal writes that were relayed by a node other than their writer.
    pub relayed: u64,
    /// Notices to a member that the causal log no longer has the writes which it lacks.
    pub overflows: u64,
    /// Completed state transfers in causal mode.
    pub transfers: u64,
    /// Abandoned state transfers in causal mode.
    pub abandoned: u64,
    /// Times that a node suspected a peer of having failed.
    pub suspicions: u64,
    /// Requests that reached a node which lacked writes that their client had seen.
    pub parked: u64,
    /// Reads that returned conflicting values.
    pub siblings: u64,
    /// Locks that the client library reported as acquired.
    pub locks_held: u64,
    /// Leases that the client library reported as lost.
    pub leases_lost: u64,
    /// Items that the client library handed to a queue's workers.
    pub items_taken: u64,
    /// Put events that the range watches of simulated gateways received.
    pub range_puts: u64,
    /// Answers to `progress` while a watch was catching up.
    pub watches_behind: u64,
    /// Watches of simulated gateways that ended because their next revision was compacted.
    pub watches_compacted: u64,
}

impl AddAssign for Statistics {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.operations += other.operations;
        self.lossless += other.lossless;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.reordered += other.reordered;
        self.long_messages += other.long_messages;
        self.blocked += other.blocked;
        self.partitions += other.partitions;
        self.breaks += other.breaks;
        self.crashes += other.crashes;
        self.wipes += other.wipes;
        self.disk_failures += other.disk_failures;
        self.pauses += other.pauses;
        self.snapshots_sent += other.snapshots_sent;
        self.retired += other.retired;
        self.full_disks += other.full_disks;
        self.retirements += other.retirements;
        self.writes += other.writes;
        self.lost_by_removal += other.lost_by_removal;
        self.tombstone_drops += other.tombstone_drops;
        self.held += other.held;
        self.relayed += other.relayed;
        self.overflows += other.overflows;
        self.transfers += other.transfers;
        self.abandoned += other.abandoned;
        self.suspicions += other.suspicions;
        self.parked += other.parked;
        self.siblings += other.siblings;
        self.locks_held += other.locks_held;
        self.leases_lost += other.leases_lost;
        self.items_taken += other.items_taken;
        self.range_puts += other.range_puts;
        self.watches_behind += other.watches_behind;
        self.watches_compacted += other.watches_compacted;
    }
}

impl fmt::Display for Statistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { events, operations, lossless, .. } = self;
        write!(f, "{events} events, {operations} operations, {lossless} runs without loss; ")?;
        write!(f, "{} lost, {} twice, ", self.lost, self.duplicated)?;
        write!(f, "{} reordered, {} long, ", self.reordered, self.long_messages)?;
        write!(f, "{} blocked, ", self.blocked)?;
        write!(f, "{} partitions, {} resets, ", self.partitions, self.breaks)?;
        write!(f, "{} crashes, {} wipes, ", self.crashes, self.wipes)?;
        write!(f, "{} disk failures, {} pauses", self.disk_failures, self.pauses)?;
        if self.tombstone_drops > 0 {
            write!(f, ", {} runs dropped tombstones amid faults", self.tombstone_drops)?;
        }
        if self.snapshots_sent + self.retired + self.full_disks + self.retirements == 0 {
            return Ok(());
        }
        write!(f, ", {} snapshots sent, {} removed, ", self.snapshots_sent, self.retired)?;
        write!(f, "{} full disks, {} ended in order", self.full_disks, self.retirements)?;
        if self.locks_held + self.leases_lost > 0 {
            write!(f, ", {} locks held, {} leases lost", self.locks_held, self.leases_lost)?;
        }
        if self.items_taken > 0 {
            write!(f, ", {} items taken", self.items_taken)?;
        }
        if self.range_puts > 0 {
            write!(f, ", {} puts to range watches, ", self.range_puts)?;
            write!(f, "{} times behind, ", self.watches_behind)?;
            write!(f, "{} compacted", self.watches_compacted)?;
        }
        if self.writes == 0 {
            return Ok(());
        }
        write!(f, ", {} causal writes, {} held, ", self.writes, self.held)?;
        write!(f, "{} relayed, {} told to be behind, ", self.relayed, self.overflows)?;
        write!(f, "{} states taken over, {} not, ", self.transfers, self.abandoned)?;
        write!(f, "{} suspicions, {} late reads, ", self.suspicions, self.parked)?;
        write!(f, "{} writes lost by a removal and reported, ", self.lost_by_removal)?;
        write!(f, "{} conflicts shown", self.siblings)
    }
}
