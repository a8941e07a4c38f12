//! Mutants: bugs that are injected into the framework one at a time, to check that the simulator finds them.
//!
//! Mutants are compiled only with `--cfg phalanx_planted`, and are selected by name when a process starts.
//! One build therefore contains all of them, and no other build contains any.

use std::collections::{BTreeMap, BTreeSet};

use crate::options::Options;
use crate::outcome::MutantResult;
use crate::pool;

/// A bug that can be injected into the framework.
pub(crate) struct Mutant {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// The scenario that is expected to find the bug.
    pub(crate) scenario: &'static str,
}

/// All mutants that the simulator can find.
pub(crate) const MUTANTS: &[Mutant] = &[
    Mutant { name: "equal-fence", description: "a worker grants the same fence twice", scenario: "soak" },
    Mutant {
        name: "no-fence-check",
        description: "a worker runs calls without checking their fence",
        scenario: "soak",
    },
    Mutant {
        name: "no-generation-check",
        description: "a worker runs calls that were meant for an earlier boot",
        scenario: "soak",
    },
    Mutant {
        name: "forgotten-calls",
        description: "a worker forgets which calls it has answered",
        scenario: "soak",
    },
    Mutant {
        name: "forgotten-outbox",
        description: "a worker treats sent events as handled when it gets a new owner",
        scenario: "soak",
    },
    Mutant {
        name: "checkpoint-lost",
        description: "a worker does not pass the previous owner's checkpoint to the next owner",
        scenario: "soak",
    },
    Mutant {
        name: "gap-not-told",
        description: "an owner does not report a gap to the event handler",
        scenario: "soak",
    },
    Mutant {
        name: "changing-end",
        description: "a worker reports a different result for a task when it is queried again",
        scenario: "soak",
    },
    Mutant {
        name: "token-without-cursors",
        description: "a worker accepts a handover token whose event cursors are out of date",
        scenario: "soak",
    },
    Mutant {
        name: "one-round",
        description: "a worker tries only once to find its owner",
        scenario: "partitions",
    },
    Mutant {
        name: "ack-before-handler",
        description: "an owner acknowledges an event before its handler has returned",
        scenario: "soak",
    },
    Mutant {
        name: "lost-cursor",
        description: "a new owner ignores the event cursors of the previous owner",
        scenario: "soak",
    },
    Mutant {
        name: "offer-while-busy",
        description: "an owner offers a worker for handover while its events are being handled",
        scenario: "soak",
    },
    Mutant {
        name: "never-gives",
        description: "an owner never hands over a worker that belongs to another node",
        scenario: "soak",
    },
    Mutant {
        name: "panic-on-loss",
        description: "an owner panics when a link is lost while calls are in flight",
        scenario: "soak",
    },
    Mutant {
        name: "lost-is-not-executed",
        description: "an owner reports calls as not executed when their link is lost",
        scenario: "soak",
    },
    Mutant {
        name: "forgotten-doubt",
        description: "a caller forgets that the outcome of an earlier attempt is unknown",
        scenario: "soak",
    },
    Mutant {
        name: "late-deadline",
        description: "a caller waits a minute past its deadline",
        scenario: "soak",
    },
    Mutant { name: "dropped-chunk", description: "a transfer loses its last chunk", scenario: "soak" },
    Mutant {
        name: "no-redial",
        description: "a control node never redials a node that it has marked as down",
        scenario: "soak",
    },
    Mutant {
        name: "same-generation",
        description: "a restarted node reuses its previous generation",
        scenario: "soak",
    },
    Mutant {
        name: "counted-twice",
        description: "a control node counts itself twice when it computes the placement",
        scenario: "soak",
    },
    Mutant {
        name: "stopped-succeeds",
        description: "a stopped task counts as succeeded if it returns its output",
        scenario: "drains",
    },
    Mutant {
        name: "stop-is-an-end",
        description: "a task that was stopped externally counts as having ended by itself",
        scenario: "drains",
    },
    Mutant {
        name: "success-guessed",
        description: "a task that has returned counts as lost if its details do not arrive in time",
        scenario: "jobs",
    },
    Mutant {
        name: "unanswered-is-undelivered",
        description: "a start without an answer counts as undelivered if the task is not running",
        scenario: "jobs",
    },
    Mutant {
        name: "unknown-is-healthy",
        description: "an update continues when the worker of an unhealthy new instance is lost",
        scenario: "jobs",
    },
    Mutant {
        name: "drained-at-once",
        description: "a drain stops all tasks of a worker at once",
        scenario: "drains",
    },
    Mutant {
        name: "beside-each-other",
        description: "a moving instance runs twice even if its policy forbids that",
        scenario: "drains",
    },
    Mutant {
        name: "ack-before-taken",
        description: "a publish is acknowledged before the other control nodes have the message",
        scenario: "topics",
    },
    Mutant {
        name: "repeats-unknown",
        description: "a control node does not recognize a message that another node resends",
        scenario: "topics",
    },
    Mutant {
        name: "stale-routes",
        description: "a control node keeps the stale filters of a restarted node, and confirms them as current",
        scenario: "topics",
    },
    Mutant {
        name: "unsorted",
        description: "tasks are served in an order that differs between processes",
        scenario: "soak",
    },
    Mutant {
        name: "data-not-synced",
        description: "a worker acknowledges an object before it is synced to disk",
        scenario: "data-blackouts",
    },
    Mutant {
        name: "data-sums-apart",
        description: "a worker changes an entry without updating its replica's checksum",
        scenario: "data",
    },
    Mutant {
        name: "data-stamp-stays",
        description: "a writer that meets a newer write does not retry with a higher timestamp",
        scenario: "data",
    },
    Mutant {
        name: "data-unverified",
        description: "bytes are served without checking their hash",
        scenario: "data-damage",
    },
    Mutant {
        name: "data-list-one-replica",
        description: "a list takes the first replica's answer instead of a quorum's",
        scenario: "data-damage",
    },
    Mutant {
        name: "data-filling-believed",
        description: "a filling replica counts for a read quorum",
        scenario: "data-damage",
    },
    Mutant {
        name: "data-damage-stays",
        description: "a quarantined object is not repaired",
        scenario: "data-damage",
    },
    Mutant { name: "overbook", description: "a runner starts items that do not fit", scenario: "batches" },
    Mutant {
        name: "mqtt-ack-before-commit",
        description: "a message for a persistent session is acknowledged before it is committed",
        scenario: "mqtt",
    },
    Mutant {
        name: "mqtt-write-without-epoch",
        description: "a node changes a persistent session that another node has taken over",
        scenario: "mqtt",
    },
    Mutant {
        name: "forgotten-tasks-stay",
        description: "the tasks of a forgotten worker do not end at their handlers",
        scenario: "tasks",
    },
    Mutant {
        name: "lost-task-resumes",
        description: "a task that was declared lost continues when its worker returns",
        scenario: "tasks",
    },
    Mutant {
        name: "shutdown-skips-waits",
        description: "a shutdown waits for no call, transfer or event",
        scenario: "tasks",
    },
    Mutant {
        name: "state-loss-unreported",
        description: "a handler is not notified of its lost state",
        scenario: "tasks",
    },
    Mutant {
        name: "command-not-resent",
        description: "a command fails because of other handles or a dropped future",
        scenario: "tasks",
    },
    Mutant {
        name: "sent-event-evicted",
        description: "a full outbox drops events that must not be lost",
        scenario: "tasks",
    },
    Mutant {
        name: "name-freed-early",
        description: "the names of an unreachable worker are freed before their leases end",
        scenario: "names",
    },
];

/// The maximum number of seeds to try per mutant.
const SEEDS_MAX: u64 = 300;

/// Enables each selected mutant in turn, and runs seeds until one detects it.
pub(crate) fn run(options: &Options) -> Result<Vec<MutantResult>, String> {
    if !cfg!(phalanx_planted) {
        return Err("this simulator was built without mutants: run `cargo xtask sim --mutants`".to_owned());
    }
    if let Some(name) = options.mutant.iter().find(|name| MUTANTS.iter().all(|mutant| mutant.name != **name))
    {
        return Err(format!("unknown mutant {name:?}; see --list"));
    }
    let wanted =
        |mutant: &&Mutant| options.mutant.is_empty() || options.mutant.iter().any(|name| name == mutant.name);
    let (mut results, mut detecting) = (Vec::new(), BTreeMap::new());
    for mutant in MUTANTS.iter().filter(wanted) {
        results.push(detect(options, mutant, detecting.entry(mutant.scenario).or_default())?);
    }
    check_without_mutants(options, detecting)?;
    Ok(results)
}

/// Checks that the given seeds of each scenario pass without a mutant. Otherwise their failure proves nothing.
fn check_without_mutants(options: &Options, seeds: BTreeMap<&str, BTreeSet<u64>>) -> Result<(), String> {
    let mut failures = Vec::new();
    for (scenario, seeds) in seeds {
        let options = Options { scenario: scenario.to_owned(), ..options.clone() };
        pool::run(&options, None, seeds.into_iter(), |result| {
            if let Some(violation) = result.violations.first() {
                failures
                    .push(format!("seed {} of {scenario} fails without a mutant: {violation}", result.seed));
            }
            true
        })?;
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Runs seeds until one violates a property, and adds that seed to `detecting`.
fn detect(options: &Options, mutant: &Mutant, detecting: &mut BTreeSet<u64>) -> Result<MutantResult, String> {
    let options = Options { scenario: mutant.scenario.to_owned(), ..options.clone() };
    let (mut seeds_needed, mut property) = (0, None);
    if mutant.name == UNSORTED {
        return compare(&options, mutant);
    }
    pool::run(&options, Some(mutant.name), options.first..options.first + SEEDS_MAX, |result| {
        seeds_needed += 1;
        property = result.property;
        detecting.extend(property.is_some().then_some(result.seed));
        property.is_none()
    })?;
    let found = property.is_some();
    let shown = property.as_deref().unwrap_or("NOT FOUND");
    eprintln!("{:28} {seeds_needed:4} seeds  {shown}", mutant.name);
    Ok(MutantResult { name: mutant.name.to_owned(), found, seeds_needed, property })
}

/// The name of the mutant (injected bug) that makes the simulator nondeterministic. The other mutants break a
/// property of the cluster instead.
const UNSORTED: &str = "unsorted";

/// Runs each seed in two separate processes, and stops at the first seed for which the hashes of the two
/// traces differ.
fn compare(options: &Options, mutant: &Mutant) -> Result<MutantResult, String> {
    let options = Options { jobs: 2, ..options.clone() };
    for seeds_needed in 1..=SEEDS_MAX {
        let seed = options.first + seeds_needed - 1;
        let mut hashes = Vec::new();
        pool::run(&options, Some(mutant.name), [seed, seed].into_iter(), |result| {
            hashes.push(result.hash);
            true
        })?;
        if hashes.windows(2).any(|pair| pair[0] != pair[1]) {
            let property = Some("a seed produces the same run in every process".to_owned());
            eprintln!("{:28} {seeds_needed:4} seeds  the hashes of two processes differ", mutant.name);
            return Ok(MutantResult { name: mutant.name.to_owned(), found: true, seeds_needed, property });
        }
    }
    Ok(MutantResult { name: mutant.name.to_owned(), found: false, seeds_needed: SEEDS_MAX, property: None })
}

/// Returns a one-line summary of the mutants' results.
pub(crate) fn summary(mutants: &[MutantResult]) -> String {
    let found: Vec<u64> = {
        let mut needed: Vec<u64> =
            mutants.iter().filter(|mutant| mutant.found).map(|mutant| mutant.seeds_needed).collect();
        needed.sort_unstable();
        needed
    };
    let median = found.get(found.len() / 2).copied().unwrap_or_default();
    format!(
        "{} of {} mutants were found; median number of seeds needed: {median}\n",
        found.len(),
        mutants.len()
    )
}
