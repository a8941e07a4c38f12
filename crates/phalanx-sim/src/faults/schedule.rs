//! The fault schedule: faults derived at random from the seed, and faults at fixed times. Each scheduled
//! fault is an *episode*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Class, Episode, Fault};
use crate::network::Effect;
use crate::world::random::stream;

/// The faults to inject during a run. The default is no faults.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    classes: Vec<Class>,
    episodes_per_minute: f64,
    script: Vec<Episode>,
    is_sequential: bool,
}

/// Range of the duration of a random fault, in seconds.
const LENGTH_S: std::ops::Range<f64> = 2.0..40.0;

/// Largest offset of a clock jump, in milliseconds (one day).
const CLOCK_JUMP_MS_MAX: i64 = 86_400_000;

/// Number of attempts to find a free time slot for a random fault. If all fail, the fault is skipped.
const TRIES_MAX: usize = 16;

/// Range of the time before each fault of a sequential schedule, in seconds.
const RECOVERY_S: std::ops::Range<f64> = 8.0..16.0;

/// The durations of faults in a sequential schedule, in seconds: a quick restart, an outage that is barely
/// detected, and outages after which the node is declared dead.
const SEQUENTIAL_LENGTHS_S: [f64; 5] = [0.3, 2.0, 9.0, 25.0, 45.0];

/// The limits of the clock offsets in a sequential schedule, in milliseconds. They are small enough that no node
/// rejects another's timestamps.
const SKEWS_MS: [i64; 2] = [200, 240_000];

impl Faults {
    /// Returns a schedule without faults.
    #[must_use]
    pub fn none() -> Self {
        Self::default()
    }

    /// Returns a random schedule with every fault class, at four faults per minute.
    #[must_use]
    pub fn all() -> Self {
        Self { classes: Class::ALL.to_vec(), episodes_per_minute: 4.0, ..Self::default() }
    }

    /// Returns a random schedule with only the given fault classes, at four faults per minute.
    #[must_use]
    pub fn only(classes: impl IntoIterator<Item = Class>) -> Self {
        Self { classes: classes.into_iter().collect(), ..Self::all() }
    }

    /// Sets how many random faults start per minute.
    #[must_use]
    pub fn episodes_per_minute(mut self, count: f64) -> Self {
        self.episodes_per_minute = count.max(0.0);
        self
    }

    /// Injects the random faults one after another, with at least eight seconds between them, instead of at a
    /// given rate. Half of the [`Class::Leave`] faults stop all control nodes at once. With
    /// [`Class::ClockJump`], the clocks of all control nodes differ throughout, by milliseconds or by minutes.
    #[must_use]
    pub fn one_at_a_time(mut self) -> Self {
        self.is_sequential = true;
        self
    }

    /// Adds a fault that starts at `begin` and lasts for `length`.
    #[must_use]
    pub fn episode(mut self, begin: Duration, length: Duration, fault: Fault) -> Self {
        self.script.push(Episode { begin, length, fault });
        self
    }

    /// Generates the scheduled faults for a seed, sorted by start time. All random faults are over by `end`.
    pub(crate) fn episodes(
        &self,
        seed: u64,
        end: Duration,
        controls: &[String],
        workers: &[String],
    ) -> Vec<Episode> {
        let mut random = stream(seed, "faults");
        let count = (self.episodes_per_minute * end.as_secs_f64() / 60.0).round() as usize;
        let mut busy = Reservations::default();
        let mut nodes = NodePicker { controls, workers, random: &mut random };
        let mut episodes = self.script.clone();
        if self.is_sequential {
            episodes.extend(nodes.sequence(&self.classes, end));
            episodes.sort_by_key(|episode| episode.begin);
            return episodes;
        }
        let first = nodes.random.usize(..self.classes.len().max(1));
        for turn in 0..count.min(if self.classes.is_empty() { 0 } else { count }) {
            // Cycle through the classes from a random start, so that no class is rare.
            let class = self.classes[(first + turn) % self.classes.len()];
            for _ in 0..TRIES_MAX {
                let length = between(nodes.random, LENGTH_S.start, LENGTH_S.end.min(end.as_secs_f64() / 3.0));
                let begin = between(nodes.random, 1.0, (end.as_secs_f64() - length).max(1.0));
                let (begin, length) = (Duration::from_secs_f64(begin), Duration::from_secs_f64(length));
                let fault = nodes.fault(class);
                if busy.try_reserve(&fault, begin, length) {
                    episodes.push(Episode { begin, length, fault });
                    break;
                }
            }
        }
        episodes.sort_by_key(|episode| episode.begin);
        episodes
    }
}

fn between(random: &mut fastrand::Rng, least: f64, most: f64) -> f64 {
    least + random.f64() * (most - least).max(0.0)
}

/// The time slots already taken, by resource (process, disk, clock, …) and node. Prevents overlapping faults
/// on the same resource of a node.
#[derive(Default)]
struct Reservations(BTreeMap<(&'static str, String), Vec<(Duration, Duration)>>);

impl Reservations {
    fn try_reserve(&mut self, fault: &Fault, begin: Duration, length: Duration) -> bool {
        let (resource, node) = match fault {
            Fault::Network { .. } => return true,
            Fault::Crash { node, .. } | Fault::Leave { node } | Fault::Pause { node } => ("process", node),
            Fault::Slow { node, .. } => ("speed", node),
            Fault::ClockJump { node, .. } => ("clock", node),
            Fault::DiskFull { node } | Fault::DiskFailure { node } => ("disk", node),
            Fault::NameService { node } => ("names", node),
        };
        let taken = self.0.entry((resource, node.clone())).or_default();
        let free = taken.iter().all(|(from, to)| begin + length < *from || *to < begin);
        if free {
            taken.push((begin, begin + length));
        }
        free
    }
}

/// Picks the nodes that a random fault affects.
struct NodePicker<'a> {
    controls: &'a [String],
    workers: &'a [String],
    random: &'a mut fastrand::Rng,
}

impl NodePicker<'_> {
    /// Picks a random node. Half of the picks are control nodes, because more depends on them.
    fn any(&mut self) -> String {
        let list = if self.workers.is_empty() || self.random.bool() { self.controls } else { self.workers };
        list[self.random.usize(..list.len())].clone()
    }

    fn all(&self) -> impl Iterator<Item = &String> {
        self.controls.iter().chain(self.workers)
    }

    /// Splits all nodes at random into two non-empty groups.
    fn groups(&mut self) -> (Vec<String>, Vec<String>) {
        let all: Vec<String> = self.all().cloned().collect();
        let mut first: BTreeSet<String> = all.iter().filter(|_| self.random.bool()).cloned().collect();
        first.insert(self.controls[self.random.usize(..self.controls.len())].clone());
        let others: Vec<String> = all.iter().filter(|name| !first.contains(*name)).cloned().collect();
        if others.is_empty() {
            let lone = all[all.len() - 1].clone();
            first.remove(&lone);
            return (first.into_iter().collect(), vec![lone]);
        }
        (first.into_iter().collect(), others)
    }

    /// Picks two different nodes. At least one is a control node, because workers do not talk to each other.
    fn two(&mut self) -> (String, String) {
        let one = self.controls[self.random.usize(..self.controls.len())].clone();
        let others: Vec<String> = self.all().filter(|name| **name != one).cloned().collect();
        let other = others[self.random.usize(..others.len())].clone();
        if self.random.bool() { (one, other) } else { (other, one) }
    }

    /// Generates the schedule of [`Faults::one_at_a_time`].
    fn sequence(&mut self, classes: &[Class], end: Duration) -> Vec<Episode> {
        let mut episodes = Vec::new();
        if classes.contains(&Class::ClockJump) {
            let most = SKEWS_MS[self.random.usize(..SKEWS_MS.len())];
            for node in self.controls.iter().cloned() {
                let fault = Fault::ClockJump { node, ahead_ms: self.random.i64(-most..=most) };
                episodes.push(Episode { begin: Duration::ZERO, length: end, fault });
            }
        }
        let classes: Vec<Class> =
            classes.iter().copied().filter(|class| *class != Class::ClockJump).collect();
        let mut begin = Duration::ZERO;
        while let Some(&class) = self.random.choice(&classes) {
            begin += Duration::from_secs_f64(between(self.random, RECOVERY_S.start, RECOVERY_S.end));
            let length = SEQUENTIAL_LENGTHS_S[self.random.usize(..SEQUENTIAL_LENGTHS_S.len())];
            let length = Duration::from_secs_f64(length).min(end.saturating_sub(begin));
            if length.is_zero() {
                break;
            }
            let faults = if class == Class::Leave && self.random.bool() {
                self.controls.iter().map(|node| Fault::Leave { node: node.clone() }).collect()
            } else {
                vec![self.fault(class)]
            };
            episodes.extend(faults.into_iter().map(|fault| Episode { begin, length, fault }));
            begin += length;
        }
        episodes
    }

    fn network(&mut self, effect: Effect) -> Fault {
        if self.random.u8(..4) == 0 {
            let all: Vec<String> = self.all().cloned().collect();
            return Fault::Network { effect, from: all.clone(), to: all, both_ways: true };
        }
        let node = self.any();
        let all = self.all().cloned().collect();
        Fault::Network { effect, from: vec![node], to: all, both_ways: self.random.bool() }
    }

    fn fault(&mut self, class: Class) -> Fault {
        let ms = |random: &mut fastrand::Rng, most: u64| Duration::from_millis(random.u64(1..=most));
        match class {
            Class::Loss => {
                let percent = self.random.u8(2..=40);
                self.network(Effect::Loss { percent })
            }
            Class::Duplication => {
                let percent = self.random.u8(2..=60);
                self.network(Effect::Duplicate { percent })
            }
            Class::Reordering => {
                let (percent, by) = (self.random.u8(5..=60), ms(self.random, 200));
                self.network(Effect::Reorder { percent, by })
            }
            Class::Delay => {
                let (by, jitter) = (ms(self.random, 400), ms(self.random, 400));
                self.network(Effect::Delay { by, jitter })
            }
            Class::OneWay => {
                let (from, to) = self.two();
                Fault::Network { effect: Effect::Cut, from: vec![from], to: vec![to], both_ways: false }
            }
            Class::Partition => {
                let (from, to) = self.groups();
                Fault::Network { effect: Effect::Cut, from, to, both_ways: true }
            }
            Class::PartialPartition => {
                let (from, to) = self.two();
                Fault::Network { effect: Effect::Cut, from: vec![from], to: vec![to], both_ways: true }
            }
            Class::Crash => Fault::Crash { node: self.any(), silent: false, wipe: false },
            Class::SilentCrash => Fault::Crash { node: self.any(), silent: true, wipe: false },
            Class::LostDisk => Fault::Crash { node: self.any(), silent: self.random.bool(), wipe: true },
            Class::Pause => Fault::Pause { node: self.any() },
            Class::Slow => Fault::Slow { node: self.any(), lag: ms(self.random, 50) },
            Class::ClockJump => {
                let (node, ahead_ms) = (self.any(), self.random.i64(-CLOCK_JUMP_MS_MAX..=CLOCK_JUMP_MS_MAX));
                Fault::ClockJump { node, ahead_ms }
            }
            Class::DiskFull => Fault::DiskFull { node: self.any() },
            Class::DiskFailure => Fault::DiskFailure { node: self.any() },
            Class::NameService => Fault::NameService { node: self.any() },
            Class::Leave => Fault::Leave { node: self.any() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(kind: &str, count: usize) -> Vec<String> {
        (1..=count).map(|n| format!("{kind}-{n}")).collect()
    }

    #[test]
    fn schedule_is_deterministic_and_ends_in_time() {
        let (controls, workers) = (names("control", 3), names("worker", 6));
        let end = Duration::from_secs(480);
        let make = |seed| Faults::all().episodes(seed, end, &controls, &workers);
        assert_eq!(make(7), make(7));
        assert_ne!(make(7), make(8));
        for episode in make(7) {
            assert!(episode.begin + episode.length <= end, "{episode}");
        }
        assert!(make(7).len() >= 28);
    }

    #[test]
    fn generated_faults_have_the_requested_class() {
        let (controls, workers) = (names("control", 3), names("worker", 6));
        for class in Class::ALL {
            let faults = Faults::only([class]).episodes_per_minute(3.0);
            let episodes = faults.episodes(3, Duration::from_secs(600), &controls, &workers);
            assert!(!episodes.is_empty());
            for episode in episodes {
                assert_eq!(episode.fault.class(), class, "{episode}");
            }
        }
    }
}
