//! Fault classes, episodes (faults with a start time and a duration), and their injection into a simulation.

mod inject;
mod schedule;

use std::fmt;
use std::time::Duration;

pub(crate) use inject::inject;
pub use schedule::Faults;

use crate::network::Effect;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Some datagrams between the affected nodes are dropped.
    Loss,
    /// Some datagrams are delivered twice.
    Duplication,
    /// Some datagrams are delivered out of order.
    Reordering,
    /// Datagrams are delayed by a varying amount.
    Delay,
    /// Datagrams between two nodes pass in one direction only.
    OneWay,
    /// The network splits into two groups of nodes that cannot reach each other.
    Partition,
    /// Two nodes cannot reach each other, but all other nodes reach both.
    PartialPartition,
    /// A process is killed, and its machine answers peers with ICMP port unreachable. The node restarts with
    /// its disk intact.
    Crash,
    /// A machine loses power and sends nothing to its peers. The node restarts with its disk intact.
    SilentCrash,
    /// A node crashes and restarts with an empty disk.
    LostDisk,
    /// A process is suspended without warning, as by SIGSTOP.
    Pause,
    /// Every async task of a node is delayed each time it is polled.
    Slow,
    /// A machine's wall clock jumps forward or backward.
    ClockJump,
    /// A node's disk is full: reads succeed and writes fail.
    DiskFull,
    /// A node's disk fails all reads and writes.
    DiskFailure,
    /// A machine cannot resolve DNS names.
    NameService,
    /// A node shuts down gracefully and restarts later.
    Leave,
}

impl Class {
    /// All fault classes.
    pub const ALL: [Self; 17] = [
        Self::Loss,
        Self::Duplication,
        Self::Reordering,
        Self::Delay,
        Self::OneWay,
        Self::Partition,
        Self::PartialPartition,
        Self::Crash,
        Self::SilentCrash,
        Self::LostDisk,
        Self::Pause,
        Self::Slow,
        Self::ClockJump,
        Self::DiskFull,
        Self::DiskFailure,
        Self::NameService,
        Self::Leave,
    ];

    /// Returns the name that reports use for this fault class.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Duplication => "duplication",
            Self::Reordering => "reordering",
            Self::Delay => "delay",
            Self::OneWay => "one-way partition",
            Self::Partition => "partition",
            Self::PartialPartition => "partial partition",
            Self::Crash => "crash",
            Self::SilentCrash => "silent crash",
            Self::LostDisk => "lost disk",
            Self::Pause => "pause",
            Self::Slow => "slow node",
            Self::ClockJump => "clock jump",
            Self::DiskFull => "full disk",
            Self::DiskFailure => "failing disk",
            Self::NameService => "name service failure",
            Self::Leave => "leave",
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A fault and the nodes that it affects. Nodes are named `control-1`, `control-2`, … and `worker-1`,
/// `worker-2`, ….
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    /// Drops, duplicates, reorders or delays the datagrams from one group of nodes to another.
    Network {
        /// The effect on the datagrams.
        effect: Effect,
        /// The names of the sending nodes.
        from: Vec<String>,
        /// The names of the receiving nodes.
        to: Vec<String>,
        /// Whether datagrams in the opposite direction are affected too.
        both_ways: bool,
    },
    /// Kills a node's process. The node restarts when the fault ends.
    Crash {
        /// The name of the node that crashes.
        node: String,
        /// Whether the whole machine is off while the fault lasts, so that peers get no ICMP port-unreachable
        /// messages.
        silent: bool,
        /// Whether the node's disk is erased.
        wipe: bool,
    },
    /// Suspends a node's process, as SIGSTOP does.
    Pause {
        /// The name of the node that is suspended.
        node: String,
    },
    /// Delays every async task of a node each time it is polled.
    Slow {
        /// The name of the node that is slowed down.
        node: String,
        /// The delay before each poll.
        lag: Duration,
    },
    /// Offsets a machine's wall clock from the true time.
    ClockJump {
        /// The name of the node whose clock jumps.
        node: String,
        /// The clock's offset in milliseconds. A negative value sets the clock back.
        ahead_ms: i64,
    },
    /// Fails all writes to a node's disk.
    DiskFull {
        /// The name of the node whose disk is full.
        node: String,
    },
    /// Fails all reads and writes of a node's disk.
    DiskFailure {
        /// The name of the node whose disk fails.
        node: String,
    },
    /// Makes a machine's DNS lookups time out.
    NameService {
        /// The name of the node whose lookups fail.
        node: String,
    },
    /// Shuts a node down gracefully. The node restarts when the fault ends.
    Leave {
        /// The name of the node that shuts down.
        node: String,
    },
}

impl Fault {
    /// Returns the class of this fault.
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            Self::Network { effect: Effect::Loss { .. }, .. } => Class::Loss,
            Self::Network { effect: Effect::Duplicate { .. }, .. } => Class::Duplication,
            Self::Network { effect: Effect::Reorder { .. }, .. } => Class::Reordering,
            Self::Network { effect: Effect::Delay { .. }, .. } => Class::Delay,
            Self::Network { effect: Effect::Cut, both_ways: false, .. } => Class::OneWay,
            Self::Network { effect: Effect::Cut, from, to, .. } if from.len() == 1 && to.len() == 1 => {
                Class::PartialPartition
            }
            Self::Network { effect: Effect::Cut, .. } => Class::Partition,
            Self::Crash { wipe: true, .. } => Class::LostDisk,
            Self::Crash { silent: true, .. } => Class::SilentCrash,
            Self::Crash { .. } => Class::Crash,
            Self::Pause { .. } => Class::Pause,
            Self::Slow { .. } => Class::Slow,
            Self::ClockJump { .. } => Class::ClockJump,
            Self::DiskFull { .. } => Class::DiskFull,
            Self::DiskFailure { .. } => Class::DiskFailure,
            Self::NameService { .. } => Class::NameService,
            Self::Leave { .. } => Class::Leave,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let class = self.class();
        match self {
            Self::Network { effect, from, to, both_ways } => {
                let arrow = if *both_ways { "and" } else { "to" };
                write!(f, "{class} from {} {arrow} {}: {effect:?}", from.join(","), to.join(","))
            }
            Self::Slow { node, lag } => write!(f, "{class} {node} by {lag:?}"),
            Self::ClockJump { node, ahead_ms } => write!(f, "{class} {node} by {ahead_ms} ms"),
            Self::Crash { node, .. }
            | Self::Pause { node }
            | Self::DiskFull { node }
            | Self::DiskFailure { node }
            | Self::NameService { node }
            | Self::Leave { node } => write!(f, "{class} {node}"),
        }
    }
}

/// A fault with a start time and a duration.
#[derive(Debug, Clone, PartialEq)]
pub struct Episode {
    /// The time at which the fault starts, measured from the start of the run.
    pub begin: Duration,
    /// The duration of the fault.
    pub length: Duration,
    /// The fault to inject.
    pub fault: Fault,
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (begin, length) = (self.begin.as_secs_f64(), self.length.as_secs_f64());
        write!(f, "{begin:7.2} s, for {length:6.2} s: {}", self.fault)
    }
}
