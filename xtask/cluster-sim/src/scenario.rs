//! What goes wrong, by name.

use std::time::Duration;

use phalanx_sim::{Blackout, Class, Cluster, Config, Fault, Faults, Report, Sim, cluster};

/// How long the cluster is watched after the last fault.
const QUIET_MINUTES: u64 = 2;

/// So little room for events have workers with every other seed, so that some do not fit.
const SMALL_OUTBOX_BYTES: usize = 256;

/// A named way to make trouble.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) what: &'static str,
    classes: &'static [Class],
    episodes_per_minute: f64,
    beside: Beside,
}

/// What happens beside the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Beside {
    Nothing,
    /// Workers are drained, one after the other, and taken back.
    Drains,
    /// An operator runs finite jobs and rolling updates, and workers are cut off meanwhile.
    JobLifecycles,
    /// All nodes stop at one moment, now in order, now by a crash, and start again.
    Blackouts,
    /// Programs at the control nodes publish and subscribe, and there are no workers.
    Topics,
    /// Programs at the control nodes write objects, of which workers keep copies.
    Data,
    /// The same, while all nodes stop at one moment and start again.
    DataBlackouts,
    /// The data disks of workers are damaged.
    DiskDamage,
}

/// How many control nodes there are.
const CONTROLS: usize = 3;

/// Where nodes do nothing but publish and subscribe there is one more, so that two can be cut off from two.
const TALKING_CONTROLS: usize = 4;

/// Of so many seeds one has programs that publish and subscribe, whatever else happens.
const SEEDS_FOR_TOPICS: u64 = 4;

/// How often there is a blackout, and what leads to it. A supervised simulation changes nothing in the second half of each of these
/// rounds: what was accepted while no disk wrote must be stored all the same.
const ROUND: Duration = Duration::from_secs(90);
const DISKS_FULL_AT: Duration = Duration::from_secs(35);
const DISKS_FULL_FOR: Duration = Duration::from_secs(20);
const BLACKOUT_AT: Duration = Duration::from_secs(75);

/// All of them, the usual one first.
pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "soak",
        what: "every class of fault",
        classes: &Class::ALL,
        episodes_per_minute: 4.0,
        beside: Beside::Drains,
    },
    Scenario {
        name: "calm",
        what: "nothing goes wrong",
        classes: &[],
        episodes_per_minute: 0.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "moves",
        what: "nodes leave in order and come back",
        classes: &[Class::Leave],
        episodes_per_minute: 4.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "crashes",
        what: "processes and machines die",
        classes: &[Class::Crash, Class::SilentCrash, Class::LostDisk],
        episodes_per_minute: 4.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "restarts",
        what: "workers and control nodes start anew while others sleep",
        classes: &[Class::Crash, Class::Pause, Class::Leave],
        episodes_per_minute: 12.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "partitions",
        what: "nodes do not hear each other",
        classes: &[Class::OneWay, Class::Partition, Class::PartialPartition],
        episodes_per_minute: 4.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "weather",
        what: "the network is bad",
        classes: &[Class::Loss, Class::Duplication, Class::Reordering, Class::Delay],
        episodes_per_minute: 6.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "sleep",
        what: "nodes stop, and are slow",
        classes: &[Class::Pause, Class::Slow, Class::ClockJump],
        episodes_per_minute: 4.0,
        beside: Beside::Nothing,
    },
    Scenario {
        name: "drains",
        what: "nothing goes wrong, and workers are drained and taken back",
        classes: &[],
        episodes_per_minute: 0.0,
        beside: Beside::Drains,
    },
    Scenario {
        name: "jobs",
        what: "finite jobs and rolling updates, while workers are cut off and nodes leave and come back",
        classes: &[Class::Leave, Class::Duplication, Class::Reordering],
        episodes_per_minute: 3.0,
        beside: Beside::JobLifecycles,
    },
    Scenario {
        name: "blackouts",
        what: "all nodes stop and start again, beside disks that do not write and clocks that jump",
        classes: &[Class::DiskFull, Class::DiskFailure, Class::ClockJump],
        episodes_per_minute: 3.0,
        beside: Beside::Blackouts,
    },
    Scenario {
        name: "topics",
        what: "every class of fault, while programs at control nodes publish and subscribe",
        classes: &Class::ALL,
        episodes_per_minute: 8.0,
        beside: Beside::Topics,
    },
    Scenario {
        name: "data",
        what: "every class of fault, while programs at control nodes write objects with copies",
        classes: &Class::ALL,
        episodes_per_minute: 6.0,
        beside: Beside::Data,
    },
    Scenario {
        name: "data-blackouts",
        what: "all nodes stop and start again, while programs at control nodes write objects with copies",
        classes: &[Class::Crash, Class::ClockJump],
        episodes_per_minute: 3.0,
        beside: Beside::DataBlackouts,
    },
    Scenario {
        name: "data-damage",
        what: "bytes are flipped, files are truncated, and disks are emptied and rolled back",
        classes: &[],
        episodes_per_minute: 0.0,
        beside: Beside::DiskDamage,
    },
];

impl Scenario {
    pub(crate) fn find(name: &str) -> Result<&'static Self, String> {
        let found = SCENARIOS.iter().find(|scenario| scenario.name == name);
        found.ok_or_else(|| format!("no scenario is called {name:?}; --list names all"))
    }

    fn sim(&self, seed: u64, minutes: u64) -> Sim {
        let faults = Faults::only(self.classes.iter().copied()).episodes_per_minute(self.episodes_per_minute);
        let fault_time = Duration::from_secs(60 * minutes.saturating_sub(QUIET_MINUTES));
        let mut config = Config::default();
        if seed % 2 == 1 {
            config.jobs.outbox_bytes_max = SMALL_OUTBOX_BYTES;
        }
        let sim = cluster().config(config).faults(faults).fault_time(fault_time);
        if self.beside == Beside::Topics {
            return sim.controls(TALKING_CONTROLS).topics();
        }
        if matches!(self.beside, Beside::Data | Beside::DataBlackouts) {
            return sim.controls(CONTROLS).workers(6).data();
        }
        if self.beside == Beside::DiskDamage {
            return sim.controls(CONTROLS).workers(4).damaged_disks();
        }
        if self.beside == Beside::JobLifecycles {
            return sim.controls(CONTROLS).workers(6).job_lifecycles();
        }
        let sim = sim.controls(CONTROLS).workers(6).probed().supervised();
        let sim = if seed.is_multiple_of(SEEDS_FOR_TOPICS) { sim.topics() } else { sim };
        if self.beside == Beside::Drains { sim.drained() } else { sim }
    }

    /// What happens until the faults are over.
    async fn play(&self, cluster: Cluster, seed: u64, fault_time: Duration) {
        let until = async |time: Duration| cluster.sleep(time.saturating_sub(cluster.elapsed())).await;
        let mut begin = Duration::ZERO;
        while matches!(self.beside, Beside::Blackouts | Beside::DataBlackouts) && begin + ROUND <= fault_time
        {
            until(begin + DISKS_FULL_AT).await;
            for control in 1..=CONTROLS {
                cluster.fault(Fault::DiskFull { node: format!("control-{control}") }, DISKS_FULL_FOR);
            }
            until(begin + BLACKOUT_AT).await;
            // Each seed begins with another one.
            let how = if (seed + begin.as_secs() / ROUND.as_secs()).is_multiple_of(2) {
                Blackout::Leave
            } else {
                Blackout::Crash
            };
            cluster.blackout(how, Duration::from_secs(5)).await;
            begin += ROUND;
        }
        until(fault_time).await;
    }

    /// Runs one seed.
    pub(crate) fn run(&self, seed: u64, minutes: u64, until_broken: bool) -> Report {
        let fault_time = Duration::from_secs(60 * minutes.saturating_sub(QUIET_MINUTES));
        let sim = self.sim(seed, minutes);
        let sim = if until_broken { sim.until_broken() } else { sim };
        sim.run_seed(seed, |cluster| self.play(cluster, seed, fault_time))
    }

    /// The same with fewer episodes, where a promise is broken all the same.
    pub(crate) fn shrink(&self, report: &Report, minutes: u64) -> Report {
        let fault_time = Duration::from_secs(60 * minutes.saturating_sub(QUIET_MINUTES));
        self.sim(report.seed, minutes).shrink(report, &|cluster| self.play(cluster, report.seed, fault_time))
    }
}
