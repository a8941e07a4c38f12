//! The named scenarios: which faults are injected, and which workload runs.

use std::time::Duration;

use phalanx_sim::{Blackout, Class, Cluster, Config, Fault, Faults, Report, Sim, cluster};

use crate::{names, rooms};

/// The number of fault-free minutes at the end of a run.
const QUIET_MINUTES: u64 = 2;

/// The size of a worker's event outbox in runs with an odd seed. It is small enough that some events are
/// dropped.
const SMALL_OUTBOX_BYTES: usize = 256;

/// A named combination of fault classes and a workload.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    classes: &'static [Class],
    episodes_per_minute: f64,
    activity: Activity,
}

/// The workload or operator activity that runs alongside the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Nothing,
    /// Workers are drained one at a time, and then returned to service.
    Drains,
    /// An operator runs finite jobs and rolling updates, while workers are disconnected.
    JobLifecycles,
    /// All nodes stop at once and restart, alternating between graceful stops and crashes.
    Blackouts,
    /// Applications on the control nodes publish and subscribe. There are no workers.
    Topics,
    /// Applications on the control nodes write objects, which workers replicate.
    Data,
    /// The `Data` workload, while all nodes stop at once and restart.
    DataBlackouts,
    /// The workers' data disks are corrupted.
    DiskDamage,
    /// Applications on the control nodes submit batches, and nothing else.
    Batches,
    /// An application runs conference rooms with slow event handlers, beside the probes.
    Rooms,
    /// Applications on the control nodes start named tasks, and send them commands.
    Names,
    /// MQTT clients use the control nodes, while faults occur one at a time. There are no workers.
    Mqtt,
    /// The same, but the cluster is strict for odd seeds.
    MqttPartitions,
}

/// The default number of control nodes.
const CONTROLS: usize = 3;

/// The number of workers in the scenarios `tasks` and `names`.
const ROOM_WORKERS: usize = 4;

/// The number of control nodes in the topics scenario. Four allow an even network split.
const TOPICS_CONTROLS: usize = 4;

/// A scenario with the default workload also runs the topics workload for one in this many seeds.
const SEEDS_FOR_TOPICS: u64 = 4;

/// The same for the batch workload.
const SEEDS_FOR_BATCHES: u64 = 2;

/// The length of one round of the simulation's blackout scenario. In each round, the disks fill up at
/// `DISKS_FULL_AT` and the blackout begins at `BLACKOUT_AT`.
const ROUND: Duration = Duration::from_secs(90);
const DISKS_FULL_AT: Duration = Duration::from_secs(35);
const DISKS_FULL_FOR: Duration = Duration::from_secs(20);
const BLACKOUT_AT: Duration = Duration::from_secs(75);

/// All scenarios. The first is the default.
pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "soak",
        description: "every class of fault",
        classes: &Class::ALL,
        episodes_per_minute: 4.0,
        activity: Activity::Drains,
    },
    Scenario {
        name: "calm",
        description: "no faults",
        classes: &[],
        episodes_per_minute: 0.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "moves",
        description: "nodes leave gracefully and rejoin",
        classes: &[Class::Leave],
        episodes_per_minute: 4.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "crashes",
        description: "processes and machines crash",
        classes: &[Class::Crash, Class::SilentCrash, Class::LostDisk],
        episodes_per_minute: 4.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "restarts",
        description: "workers and control nodes restart while others are paused",
        classes: &[Class::Crash, Class::Pause, Class::Leave],
        episodes_per_minute: 12.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "partitions",
        description: "network partitions, including one-way and partial ones",
        classes: &[Class::OneWay, Class::Partition, Class::PartialPartition],
        episodes_per_minute: 4.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "weather",
        description: "packets are lost, duplicated, reordered and delayed",
        classes: &[Class::Loss, Class::Duplication, Class::Reordering, Class::Delay],
        episodes_per_minute: 6.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "sleep",
        description: "nodes pause or slow down, and clocks jump",
        classes: &[Class::Pause, Class::Slow, Class::ClockJump],
        episodes_per_minute: 4.0,
        activity: Activity::Nothing,
    },
    Scenario {
        name: "drains",
        description: "no faults; workers are drained and returned to service",
        classes: &[],
        episodes_per_minute: 0.0,
        activity: Activity::Drains,
    },
    Scenario {
        name: "jobs",
        description: "finite jobs and rolling updates, while workers are disconnected and nodes leave and rejoin",
        classes: &[Class::Leave, Class::Duplication, Class::Reordering],
        episodes_per_minute: 3.0,
        activity: Activity::JobLifecycles,
    },
    Scenario {
        name: "blackouts",
        description: "all nodes stop and restart, with full or failing disks and clock jumps",
        classes: &[Class::DiskFull, Class::DiskFailure, Class::ClockJump],
        episodes_per_minute: 3.0,
        activity: Activity::Blackouts,
    },
    Scenario {
        name: "topics",
        description: "every class of fault, while applications on control nodes publish and subscribe",
        classes: &Class::ALL,
        episodes_per_minute: 8.0,
        activity: Activity::Topics,
    },
    Scenario {
        name: "data",
        description: "every class of fault, while applications on control nodes write replicated objects",
        classes: &Class::ALL,
        episodes_per_minute: 6.0,
        activity: Activity::Data,
    },
    Scenario {
        name: "data-blackouts",
        description: "all nodes stop and restart, while applications on control nodes write replicated objects",
        classes: &[Class::Crash, Class::ClockJump],
        episodes_per_minute: 3.0,
        activity: Activity::DataBlackouts,
    },
    Scenario {
        name: "data-damage",
        description: "bytes are flipped, files are truncated, and disks are emptied and rolled back",
        classes: &[],
        episodes_per_minute: 0.0,
        activity: Activity::DiskDamage,
    },
    Scenario {
        name: "batches",
        description: "every class of fault, while applications on control nodes submit batches",
        classes: &Class::ALL,
        episodes_per_minute: 8.0,
        activity: Activity::Batches,
    },
    Scenario {
        name: "mqtt",
        description: "crashes, restarts and partitions, one at a time, while MQTT clients use nodes with skewed clocks",
        classes: &[
            Class::Crash,
            Class::SilentCrash,
            Class::LostDisk,
            Class::Leave,
            Class::Partition,
            Class::ClockJump,
        ],
        episodes_per_minute: 0.0,
        activity: Activity::Mqtt,
    },
    Scenario {
        name: "mqtt-partitions",
        description: "partitions, one at a time, while MQTT clients use the nodes; odd seeds have a strict cluster",
        classes: &[Class::Partition],
        episodes_per_minute: 0.0,
        activity: Activity::MqttPartitions,
    },
    Scenario {
        name: "tasks",
        description: "tasks with slow handlers, while nodes leave, crash, freeze and are cut off",
        classes: &[
            Class::Leave,
            Class::Crash,
            Class::Partition,
            Class::Leave,
            Class::SilentCrash,
            Class::Pause,
        ],
        episodes_per_minute: 5.0,
        activity: Activity::Rooms,
    },
    Scenario {
        name: "names",
        description: "named tasks, while nodes are cut off, freeze, crash and leave, and clocks jump",
        classes: &[
            Class::Partition,
            Class::PartialPartition,
            Class::Pause,
            Class::ClockJump,
            Class::Crash,
            Class::SilentCrash,
            Class::Leave,
        ],
        episodes_per_minute: 4.0,
        activity: Activity::Names,
    },
];

impl Scenario {
    pub(crate) fn find(name: &str) -> Result<&'static Self, String> {
        let found = SCENARIOS.iter().find(|scenario| scenario.name == name);
        found.ok_or_else(|| format!("unknown scenario {name:?}; see --list"))
    }

    fn sim(&self, seed: u64, minutes: u64) -> Sim {
        let faults = Faults::only(self.classes.iter().copied()).episodes_per_minute(self.episodes_per_minute);
        let fault_time = Duration::from_secs(60 * minutes.saturating_sub(QUIET_MINUTES));
        let mut config = Config::default();
        if seed % 2 == 1 {
            config.jobs.outbox_bytes_max = SMALL_OUTBOX_BYTES;
        }
        if matches!(self.activity, Activity::Mqtt | Activity::MqttPartitions) {
            let sim =
                cluster().faults(faults.one_at_a_time()).fault_time(fault_time).controls(CONTROLS).mqtt();
            let is_strict = self.activity == Activity::MqttPartitions && seed % 2 == 1;
            return if is_strict { sim.control(|builder, _| builder.strict_state()) } else { sim };
        }
        let sim = cluster().config(config).faults(faults).fault_time(fault_time);
        if self.activity == Activity::Topics {
            return sim.controls(TOPICS_CONTROLS).topics();
        }
        if matches!(self.activity, Activity::Data | Activity::DataBlackouts) {
            return sim.controls(CONTROLS).workers(6).data();
        }
        if self.activity == Activity::DiskDamage {
            return sim.controls(CONTROLS).workers(4).damaged_disks();
        }
        if self.activity == Activity::JobLifecycles {
            return sim.controls(CONTROLS).workers(6).job_lifecycles();
        }
        if self.activity == Activity::Rooms {
            return rooms::serve(sim.controls(CONTROLS).workers(ROOM_WORKERS).probed());
        }
        if self.activity == Activity::Names {
            return names::serve(sim.controls(CONTROLS).workers(ROOM_WORKERS));
        }
        if self.activity == Activity::Batches {
            return sim.controls(CONTROLS).workers(4).batches();
        }
        let sim = sim.controls(CONTROLS).workers(6).probed().supervised().cluster_state();
        let sim = if seed.is_multiple_of(SEEDS_FOR_TOPICS) { sim.topics() } else { sim };
        let sim = if seed.is_multiple_of(SEEDS_FOR_BATCHES) { sim.batches() } else { sim };
        if self.activity == Activity::Drains { sim.drained() } else { sim }
    }

    /// Runs the scenario's scripted blackouts, if any, and waits until `fault_time` has elapsed.
    async fn play(&self, cluster: Cluster, seed: u64, fault_time: Duration) {
        let until = async |time: Duration| cluster.sleep(time.saturating_sub(cluster.elapsed())).await;
        let mut begin = Duration::ZERO;
        while matches!(self.activity, Activity::Blackouts | Activity::DataBlackouts)
            && begin + ROUND <= fault_time
        {
            until(begin + DISKS_FULL_AT).await;
            for control in 1..=CONTROLS {
                cluster.fault(Fault::DiskFull { node: format!("control-{control}") }, DISKS_FULL_FOR);
            }
            until(begin + BLACKOUT_AT).await;
            // Alternate between the two kinds of blackout. The seed decides which comes first.
            let how = if (seed + begin.as_secs() / ROUND.as_secs()).is_multiple_of(2) {
                Blackout::Leave
            } else {
                Blackout::Crash
            };
            cluster.blackout(how, Duration::from_secs(5)).await;
            begin += ROUND;
        }
        if self.activity == Activity::Rooms {
            rooms::run(&cluster, CONTROLS, ROOM_WORKERS, fault_time).await;
        }
        if self.activity == Activity::Names {
            names::run(&cluster, seed, CONTROLS, ROOM_WORKERS, fault_time).await;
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

    /// Shrinks a failed run to a smaller set of injected faults that still violates a property.
    pub(crate) fn shrink(&self, report: &Report, minutes: u64) -> Report {
        let fault_time = Duration::from_secs(60 * minutes.saturating_sub(QUIET_MINUTES));
        self.sim(report.seed, minutes).shrink(report, &|cluster| self.play(cluster, report.seed, fault_time))
    }
}
