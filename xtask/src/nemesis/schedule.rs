//! The nodes of the cluster, and the fault schedule, which is a pure function of a seed and a duration.

use std::fmt;
use std::ops::RangeInclusive;

/// The name of a node.
pub(super) type Node = &'static str;

pub(super) const CONTROLS: [Node; 3] = ["c1", "c2", "c3"];
pub(super) const WORKERS: [Node; 3] = ["w1", "w2", "w3"];
pub(super) const NODES: [Node; 6] = ["c1", "c2", "c3", "w1", "w2", "w3"];

/// The valid lengths of a schedule. The shortest has room for one fault.
pub(super) const SECONDS: RangeInclusive<u32> = 5..=86_400;

/// The lengths of a fault, in seconds. The longest exceeds every failure detection time.
const FAULT_SECONDS: RangeInclusive<u32> = 3..=40;

/// A fault that can be injected and healed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    /// The agent gets SIGKILL, and restarts with its data directory.
    Kill(Node),
    /// The agent gets SIGSTOP, and later SIGCONT. Its tasks keep running.
    Freeze(Node),
    /// All packets between the two groups are dropped.
    Partition(Vec<Node>, Vec<Node>),
    /// Packets from the first group to the second are dropped.
    OneWay(Vec<Node>, Vec<Node>),
}

/// A fault with its start and end, in seconds from the start of the schedule.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Episode {
    pub(super) start: u32,
    pub(super) end: u32,
    pub(super) fault: Fault,
}

impl fmt::Display for Episode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>5} s, for {:>2} s: {}", self.start, self.end - self.start, self.fault)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill(node) => write!(f, "kill {node}"),
            Fault::Freeze(node) => write!(f, "freeze {node}"),
            Fault::Partition(a, b) => write!(f, "partition {} from {}", a.join(" "), b.join(" ")),
            Fault::OneWay(a, b) => write!(f, "drop packets from {} to {}", a.join(" "), b.join(" ")),
        }
    }
}

/// The SplitMix64 random number generator.
struct Random(u64);

impl Random {
    fn within(&mut self, range: RangeInclusive<u32>) -> u32 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        range.start() + (mixed ^ (mixed >> 31)) as u32 % (range.end() - range.start() + 1)
    }

    fn shuffled<T, const N: usize>(&mut self, mut items: [T; N]) -> [T; N] {
        (1..N).for_each(|last| items.swap(last, self.within(0..=last as u32) as usize));
        items
    }

    /// Returns two complementary groups of nodes.
    fn split(&mut self) -> (Vec<Node>, Vec<Node>) {
        let nodes = self.shuffled(NODES);
        let (a, b) = nodes.split_at(self.within(1..=NODES.len() as u32 - 1) as usize);
        (a.to_vec(), b.to_vec())
    }
}

/// Returns episodes that do not overlap and end within `seconds`. Each run of four has every kind of fault.
pub(super) fn generate(seed: u64, seconds: u32) -> Vec<Episode> {
    let mut random = Random(seed);
    let (shortest, longest) = FAULT_SECONDS.into_inner();
    let longest = (seconds / 5).clamp(shortest, longest);
    let mut episodes: Vec<Episode> = Vec::new();
    loop {
        let ([killed, frozen, ..], (a, b), (from, to)) =
            (random.shuffled(NODES), random.split(), random.split());
        let kinds =
            [Fault::Kill(killed), Fault::Freeze(frozen), Fault::Partition(a, b), Fault::OneWay(from, to)];
        for fault in random.shuffled(kinds) {
            let start = episodes.last().map_or(0, |last| last.end) + random.within(1..=longest / 3);
            let end = start + random.within(shortest..=longest);
            if end > seconds {
                return episodes;
            }
            episodes.push(Episode { start, end, fault });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_depends_only_on_the_seed() {
        assert_eq!(generate(7, 600), generate(7, 600));
        assert_ne!(generate(7, 600), generate(8, 600));
        // The standard test run relies on this seed starting with the kill of a worker.
        assert_eq!(generate(8, 20)[0], Episode { start: 1, end: 5, fault: Fault::Kill("w3") });
    }

    #[test]
    fn short_schedule_has_every_kind_of_fault_without_overlap() {
        for seed in 0..200 {
            let episodes = generate(seed, 20);
            assert!(episodes.windows(2).all(|pair| pair[0].end < pair[1].start), "{episodes:?}");
            let text: String = episodes.iter().map(Episode::to_string).collect();
            assert!(["kill", "freeze", "partition", "drop"].iter().all(|kind| text.contains(kind)), "{text}");
            assert_eq!(generate(seed, *SECONDS.start()).len(), 1);
        }
    }
}
