//! The demo's results: the JSON report, and the checks that decide whether the run passed.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::checks::{ContainersReport, DataReport, JobsReport, ModulesReport, TopicsReport};
use crate::cluster::Change;
use crate::options::{Options, Scenario};

/// The measurements after a control node was killed. Times count from the kill.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct KilledControl {
    /// Milliseconds until another control node reported it down.
    pub(crate) detected_ms: u64,
    /// The milliseconds until every worker of the killed control node was hosted by another control node.
    pub(crate) rehosted_ms: u64,
    /// The number of workers that the killed control node hosted. All of them moved to other control nodes.
    pub(crate) proxies_moved: usize,
    /// Milliseconds until every worker was hosted by its owner in the new ring.
    pub(crate) settled_ms: u64,
}

/// The measurements after a worker was killed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct KilledWorker {
    /// Milliseconds from the kill until the worker's control node reported it as `NotConnected`.
    pub(crate) detected_ms: u64,
    /// The same value as `detected_ms`, under a more specific name.
    pub(crate) not_connected_ms: u64,
}

/// The measurements after a control node joined.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct JoinedControl {
    /// The number of workers that changed host.
    pub(crate) proxies_moved: usize,
    /// The new node's fair share of the partitions, from 0 to 1.
    pub(crate) ideal_share: f64,
    /// The new node's actual share of the partitions, from 0 to 1.
    pub(crate) share: f64,
    /// Milliseconds from the node's start until all control nodes saw it own partitions.
    pub(crate) active_ms: u64,
    /// Milliseconds from the end of `active_ms` until every worker was hosted by its owner in the new ring.
    pub(crate) settled_ms: u64,
    /// The number of requests to live workers that failed between the node's start and the cluster settling.
    pub(crate) requests_failed_by_move: u64,
    /// How many of the failures in `requests_failed_by_move` were requests sent by the new control node. That
    /// node starts sending as soon as it owns partitions.
    pub(crate) requests_failed_of_newcomer: u64,
    /// The number of requests that failed during the join, by error message. Includes requests to dead
    /// workers.
    pub(crate) requests_failed_reasons: BTreeMap<String, u64>,
    /// The number of task events that were lost while the control node joined, because a worker's event
    /// buffer was full.
    pub(crate) gaps: u64,
    /// The number of events that were handled twice during the join.
    pub(crate) duplicates: u64,
}

/// The measurements after a worker joined.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct JoinedWorker {
    /// Milliseconds from the worker's start until a control node hosted it.
    pub(crate) ready_ms: u64,
}

/// The measurements after a control node left gracefully.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct LeftControl {
    pub(crate) node: String,
    /// The number of workers that the node hosted when it was ordered to leave.
    pub(crate) workers_before: usize,
    /// The number of this node's workers that had moved to another control node before this node exited.
    pub(crate) moved_before_exit: usize,
    /// How often a live worker was reported as not connected, between the command to the control node to
    /// leave and the time when the cluster settled.
    pub(crate) not_connected_seen: u64,
    /// The number of requests to live workers that failed between the order for the control node to leave and
    /// the cluster becoming stable again.
    pub(crate) requests_failed: u64,
    /// Milliseconds from the node finishing its own calls until its process exited.
    pub(crate) left_ms: u64,
    /// Milliseconds from the node's exit until every worker was hosted by its owner, or `None` on timeout.
    pub(crate) settled_ms: Option<u64>,
}

impl LeftControl {
    /// Returns whether all workers were handed over without any caller noticing.
    fn is_unnoticed(&self) -> bool {
        let moved = self.moved_before_exit == self.workers_before;
        moved && self.not_connected_seen == 0 && self.requests_failed == 0 && self.settled_ms.is_some()
    }
}

impl JoinedControl {
    /// Returns whether the join caused no failed request and no lost or duplicate event.
    fn is_unnoticed(&self) -> bool {
        self.requests_failed_by_move == 0 && self.gaps == 0 && self.duplicates == 0
    }
}

impl PausedControl {
    /// Returns whether the node regained its workers without restarting, and no worker has a second host.
    fn has_recovered(&self) -> bool {
        self.settled_ms.is_some() && self.owners_per_worker_max == 1 && !self.restarted
    }
}

/// The measurements after a control node was frozen for 20 s and resumed. Times count from the resume, except
/// for `detected_ms`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct PausedControl {
    pub(crate) node: String,
    /// Milliseconds from the freeze until another control node reported it down, or `None` if none did.
    pub(crate) detected_ms: Option<u64>,
    /// Milliseconds until all control nodes saw each other as alive and active, and kept doing so for eight
    /// seconds.
    pub(crate) views_agree_ms: u64,
    /// Milliseconds until every worker was hosted by its owner, or `None` on timeout.
    pub(crate) settled_ms: Option<u64>,
    /// The largest number of control nodes that reported hosting the same worker, in the three seconds after
    /// the cluster settled.
    pub(crate) owners_per_worker_max: usize,
    /// Whether the node's process exited or started a new generation.
    pub(crate) restarted: bool,
}

/// The measurements after a worker was frozen.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct FrozenWorker {
    pub(crate) node: String,
    /// Milliseconds from the freeze until the worker's control node reported it as `NotConnected`.
    pub(crate) not_connected_ms: u64,
}

/// The measurements after a control node was frozen and never resumed. Times count from the freeze.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct FrozenControl {
    pub(crate) node: String,
    /// Milliseconds until another control node reported it down.
    pub(crate) detected_ms: u64,
    /// Milliseconds until another control node hosted each of its workers.
    pub(crate) rehosted_ms: u64,
    /// Milliseconds until every worker was hosted by its owner in the new ring, or `None` on timeout.
    pub(crate) settled_ms: Option<u64>,
}

/// The measurements of all scenarios. A scenario's field is `None` if it did not run or did not complete.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Findings {
    pub(crate) formed_ms: u64,
    pub(crate) killed_control: Option<KilledControl>,
    pub(crate) killed_worker: Option<KilledWorker>,
    pub(crate) joined_control: Option<JoinedControl>,
    pub(crate) joined_worker: Option<JoinedWorker>,
    pub(crate) left_control: Option<LeftControl>,
    pub(crate) paused_control: Option<PausedControl>,
    pub(crate) silent_worker: Option<FrozenWorker>,
    pub(crate) silent_control: Option<FrozenControl>,
    pub(crate) jobs: Option<JobsReport>,
    pub(crate) topics: Option<TopicsReport>,
    pub(crate) data: Option<DataReport>,
    pub(crate) wasm: Option<ModulesReport>,
    pub(crate) docker: Option<ContainersReport>,
    /// The number of processes that exited unexpectedly.
    pub(crate) ended_by_themselves: u64,
    /// The peak sum of the processes' resident set sizes, which counts a shared page once per process.
    pub(crate) rss_bytes_max: u64,
    /// The peak sum of the processes' proportional set sizes, which counts a shared page once.
    pub(crate) pss_bytes_max: u64,
    /// The reason why no results were arriving at the end of a headless run.
    pub(crate) batch_stalled: Option<String>,
    /// Whether the script ran to completion.
    pub(crate) script_done: bool,
}

impl Findings {
    /// Runs the checks of an optional scenario, calling `must` with each result and its description.
    fn check_scenario(&self, scenario: Scenario, must: &mut impl FnMut(bool, &str)) {
        match scenario {
            Scenario::Jobs => {
                let jobs = self.jobs.clone().unwrap_or_default();
                must(jobs.has_recovered(), "a job keeps its instance count, and lost instances are replaced");
                must(jobs.doubled == 0, "no instance of a job runs twice in a stable cluster");
            }
            Scenario::Topics => {
                let topics = self.topics.clone().unwrap_or_default();
                must(
                    topics.is_exercised(),
                    "applications and MQTT clients publish, and over 90 % of the messages are acknowledged",
                );
                must(
                    topics.missing == 0,
                    "every acknowledged message reaches every subscriber on a live control node",
                );
                let is_in_order = topics.twice == 0 && topics.out_of_order == 0;
                must(is_in_order, "no application receives a message twice or out of order");
                must(topics.cut_off == 0, "no MQTT client is disconnected while all control nodes are alive");
                must(
                    topics.forwarding_stopped_in_time(),
                    "forwarding to a lost control node stops within five seconds",
                );
            }
            Scenario::Data => {
                let data = self.data.clone().unwrap_or_default();
                must(
                    data.is_durable(),
                    "every acknowledged object is intact, and every acknowledged record is applied \
                     exactly once",
                );
            }
            Scenario::Wasm => {
                let wasm = self.wasm.clone().unwrap_or_default();
                must(
                    wasm.is_exercised(),
                    "the WebAssembly module is called, switched and rolled back on every worker",
                );
                must(
                    wasm.is_correct(),
                    "WebAssembly calls return correct results, and fail only because of a killed node",
                );
                must(wasm.modules_lost == 0, "no live worker loses a module");
            }
            Scenario::Docker => {
                let docker = self.docker.clone().unwrap_or_default();
                must(docker.is_exercised(), "containers succeed, fail and are stopped at least once each");
                must(
                    docker.is_correct(),
                    "containers exit as expected, and container operations fail only because of a \
                     killed node",
                );
                must(docker.left == 0, "a worker that stops gracefully leaves no container behind");
            }
            _ => {}
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Report {
    pub(crate) controls: usize,
    pub(crate) workers: usize,
    pub(crate) files: usize,
    pub(crate) passes: u64,
    pub(crate) bytes: u64,
    pub(crate) verified: bool,
    pub(crate) mismatches: u64,
    pub(crate) lost: u64,
    pub(crate) requests: usize,
    pub(crate) requests_failed: u64,
    /// The number of failed requests, by error message.
    pub(crate) requests_failed_reasons: BTreeMap<String, u64>,
    pub(crate) request_p50_us: u64,
    pub(crate) request_p99_us: u64,
    pub(crate) events: u64,
    pub(crate) redelivered: u64,
    pub(crate) duplicates: u64,
    pub(crate) repeated_after_crash: u64,
    pub(crate) gaps: u64,
    pub(crate) retried_tasks: u64,
    #[serde(flatten)]
    pub(crate) findings: Findings,
    pub(crate) changes: Vec<Change>,
    pub(crate) orphans: usize,
}

impl Report {
    /// Returns the descriptions of the checks that failed. The scenario checks are skipped if the script did
    /// not complete, for example because the user quit early.
    pub(crate) fn failures(&self, options: &Options) -> Vec<String> {
        let mut failures = Vec::new();
        let mut must = |holds: bool, description: &str| {
            if !holds {
                failures.push(description.to_owned());
            }
        };
        let findings = &self.findings;
        must(self.mismatches == 0 && self.lost == 0, "no result differs from the local computation");
        must(self.duplicates == 0, "no event is handled twice without a crash");
        must(self.gaps == 0, "no event of a surviving task is missing");
        must(self.orphans == 0, "no process is left running");
        must(findings.ended_by_themselves == 0, "no process exits unexpectedly");
        if !findings.script_done {
            return failures;
        }
        must(self.verified, "every file yields the correct result");
        must(findings.batch_stalled.is_none(), "files are processed after every fault");
        must(self.requests > 0, "requests are answered");
        for scenario in &options.scenarios {
            match scenario {
                Scenario::Kill => {
                    let killed = &findings.killed_control;
                    must(killed.is_some(), "the workers of the killed control node get new proxies");
                    must(findings.killed_worker.is_some(), "the killed worker is reported as not connected");
                }
                Scenario::Join => {
                    let joined = &findings.joined_control;
                    must(joined.is_some(), "the new control node takes over its share of the partitions");
                    let unnoticed = joined.as_ref().is_none_or(JoinedControl::is_unnoticed);
                    must(unnoticed, "no request fails and no event is lost while workers move");
                    must(findings.joined_worker.is_some(), "the new worker gets a proxy");
                }
                Scenario::Leave => must(
                    findings.left_control.as_ref().is_some_and(LeftControl::is_unnoticed),
                    "a leaving control node hands over all its workers without any caller noticing",
                ),
                Scenario::Pause => must(
                    findings.paused_control.as_ref().is_some_and(PausedControl::has_recovered),
                    "a frozen control node recovers, and is the only host of its workers again",
                ),
                Scenario::Silence => {
                    must(findings.silent_worker.is_some(), "a frozen worker is reported as not connected");
                    must(
                        findings.silent_control.is_some(),
                        "a frozen control node is declared dead, and its workers fail over",
                    );
                }
                Scenario::Batches | Scenario::Dashboard => {}
                Scenario::Jobs | Scenario::Topics | Scenario::Data | Scenario::Wasm | Scenario::Docker => {
                    findings.check_scenario(*scenario, &mut must)
                }
            }
        }
        failures
    }
}

#[cfg(test)]
pub(crate) mod tests;
