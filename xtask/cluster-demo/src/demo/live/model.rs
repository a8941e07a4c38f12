//! The model of the live view: a snapshot of the demo's state as plain values.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::Second;
use crate::demo::journal::Line;
use crate::demo::{Demo, now};

/// The maximum number of seconds that the sparkline shows. Few screens are wide enough for more.
const SECONDS_SHOWN_MAX: usize = 300;
const LINES_SHOWN_MAX: usize = 100;

/// How long an exited node stays in the tables.
const DEPARTED_SHOWN: Duration = Duration::from_secs(30);

/// How long a worker is highlighted after a move.
const MOVE_SHOWN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    pub(super) elapsed: Duration,
    pub(super) controls: Vec<ControlRow>,
    pub(super) workers: Vec<WorkerRow>,
    /// Each control node's share of the partitions, from 0 to 1.
    pub(super) shares: BTreeMap<String, f64>,
    pub(super) tasks_running: usize,
    pub(super) files_done: usize,
    pub(super) bytes_done: u64,
    pub(super) mismatches: u64,
    /// A short progress summary of the optional scenarios. Empty if none is enabled.
    pub(super) scenario_summary: String,
    /// The request statistics of the completed seconds, newest last.
    pub(super) seconds: Vec<Second>,
    /// The most recent journal lines, newest last.
    pub(super) lines: Vec<Line>,
    /// Whether a script drives the demo cluster. If so, the keyboard controls are disabled.
    pub(super) is_scripted: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ControlRow {
    pub(super) name: String,
    pub(super) process: Option<u32>,
    pub(super) state: &'static str,
    pub(super) workers: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WorkerRow {
    pub(super) name: String,
    pub(super) process: Option<u32>,
    pub(super) state: String,
    pub(super) owner: Option<String>,
    pub(super) tasks: usize,
    /// Whether the worker has just moved to its owner from another one.
    pub(super) has_moved: bool,
}

impl Model {
    pub(super) fn of(demo: &Demo) -> Self {
        let seconds = &demo.cluster.samples.seconds;
        let lines = &demo.journal.lines;
        let work = demo.work.borrow().clone();
        Self {
            elapsed: demo.elapsed(),
            controls: control_rows(demo),
            workers: worker_rows(demo),
            shares: demo.cluster.shares(),
            tasks_running: work.running.values().sum::<u32>() as usize,
            files_done: work.done,
            bytes_done: work.bytes,
            mismatches: demo.wrong_results(),
            scenario_summary: demo.summary(),
            seconds: seconds.iter().skip(seconds.len().saturating_sub(SECONDS_SHOWN_MAX)).cloned().collect(),
            lines: lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN_MAX)).cloned().collect(),
            is_scripted: !demo.accepts_keys,
        }
    }
}

fn departed<'a>(demo: &'a Demo, role: &'a str) -> impl Iterator<Item = &'a str> {
    let recent = demo.departed.iter().filter(|(_, at)| now() - *at < DEPARTED_SHOWN);
    recent.map(|(name, _)| name.as_str()).filter(move |name| name.starts_with(role))
}

fn control_rows(demo: &Demo) -> Vec<ControlRow> {
    let cluster = &demo.cluster;
    let state = |name: &String| {
        if demo.leaves.contains_key(name) {
            "leaving"
        } else if cluster.unavailable.contains(name) {
            "stopped"
        } else if cluster.is_ready(name) {
            "running"
        } else {
            "starting"
        }
    };
    let live = cluster.controls.iter().map(|name| ControlRow {
        name: name.clone(),
        process: demo.processes.id(name),
        state: state(name),
        workers: cluster.hosted_by(name).len(),
    });
    let ended = departed(demo, "control").map(|name| {
        let has_left = cluster.seen_leaving(name).is_some();
        let state = match (has_left, cluster.seen_down(name)) {
            (true, _) => "has left",
            (false, Some(_)) => "seen down",
            (false, None) => "gone",
        };
        ControlRow { name: name.to_owned(), process: None, state, workers: 0 }
    });
    live.chain(ended).collect()
}

fn worker_rows(demo: &Demo) -> Vec<WorkerRow> {
    let cluster = &demo.cluster;
    let work = demo.work.borrow();
    let row = |name: &str, state: String| WorkerRow {
        name: name.to_owned(),
        process: demo.processes.id(name),
        state,
        owner: cluster.host(name).cloned(),
        tasks: work.running.get(name).map_or(0, |count| *count as usize),
        has_moved: demo.hosts.get(name).and_then(|(_, at)| *at).is_some_and(|at| now() - at < MOVE_SHOWN),
    };
    let status_of =
        |name: &str| cluster.status(name).map_or("starting".to_owned(), |status| status.to_string());
    let live = cluster.workers.iter().map(|name| row(name, status_of(name)));
    let ended = departed(demo, "worker").map(|name| {
        let is_noticed = cluster.seen_lost(name).is_some();
        row(name, if is_noticed { "not connected" } else { "gone" }.to_owned())
    });
    live.chain(ended).collect()
}
