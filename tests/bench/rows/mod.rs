//! The workloads. Each module measures groups of related rows.

mod batch;
mod bulk;
mod calls;
mod calls_during_bulk;
mod cli;
mod data;
mod directory;
mod files;
mod fleet;
mod items;
mod jobs;
mod large_fleet;
mod mqtt;
mod mqtt_idle;
mod no_udp;
mod pages;
mod plan;
mod python;
mod queue;
mod records;
mod rounds;
mod routes;
mod script;
mod sessions;
mod starts;
mod state;
mod tasks;

use crate::arguments::Arguments;
use crate::report::{Row, rerun_undecided};

/// A group of rows that are measured together.
pub(crate) struct Group {
    /// The common prefix of the group's row names.
    pub(crate) name: &'static str,
    /// Measures the group's selected rows. Errors are reported as rows without values.
    pub(crate) measure: fn(&Arguments) -> Vec<Row>,
}

impl Group {
    /// Measures this group's selected rows, and repeats those whose result is inconclusive.
    pub(crate) fn run(&self, arguments: &Arguments) -> Vec<Row> {
        let mut rows = (self.measure)(arguments);
        rows.retain(|row| arguments.wants(&row.name));
        rerun_undecided(&mut rows, arguments.rounds, |names, rounds| {
            (self.measure)(&arguments.with(names, rounds))
        });
        rows
    }

    /// Returns whether this group of benchmarks may contain one whose name starts with one of the prefixes in
    /// `rows`.
    pub(crate) fn is_wanted(&self, rows: &[String]) -> bool {
        rows.iter().any(|row| row.starts_with(self.name) || self.name.starts_with(row.as_str()))
    }
}

/// All groups, in the order in which they run.
pub(crate) const GROUPS: &[Group] = &[
    Group { name: "calls_", measure: routes::routes },
    Group { name: "calls_64", measure: calls::calls_64 },
    Group { name: "calls_1", measure: calls::calls_1 },
    Group { name: "calls_4k", measure: calls::calls_4k },
    Group { name: "handlers", measure: calls::handlers },
    Group { name: "calls_beside_bulk", measure: calls_during_bulk::calls_beside_bulk },
    Group { name: "bulk_1gib", measure: bulk::bulk_1gib },
    Group { name: "directory_10k", measure: directory::directory_10k },
    Group { name: "cp_50mb", measure: cli::cp_50mb },
    Group { name: "exec_true", measure: cli::exec_true },
    Group { name: "data_1gib", measure: data::data_1gib },
    Group { name: "data_10k", measure: data::data_10k },
    Group { name: "records_64", measure: records::records_64 },
    Group { name: "state", measure: state::state },
    Group { name: "queue_", measure: queue::queue },
    Group { name: "batch", measure: batch::batch },
    Group { name: "files", measure: files::files },
    Group { name: "python", measure: python::python },
    Group { name: "tasks", measure: tasks::tasks },
    Group { name: "events", measure: tasks::events },
    Group { name: "sessions_", measure: sessions::sessions },
    Group { name: "starts", measure: starts::starts },
    Group { name: "supervise_tasks", measure: jobs::supervise_tasks },
    Group { name: "supervise_idle", measure: jobs::supervise_idle },
    Group { name: "plan_100k", measure: plan::plan_100k },
    Group { name: "workers_10k", measure: fleet::workers_10k },
    Group { name: "workers_50k", measure: large_fleet::workers_50k },
    Group { name: "items_10k", measure: items::items_10k },
    Group { name: "page_10k", measure: pages::page_10k },
    Group { name: "kill_control", measure: fleet::kill_control },
    Group { name: "join_control", measure: fleet::join_control },
    Group { name: "no_udp", measure: no_udp::no_udp },
    Group { name: "mqtt_1", measure: |arguments| mqtt::ONE.measure(arguments) },
    Group { name: "mqtt_64", measure: |arguments| mqtt::PAIRS.measure(arguments) },
    Group { name: "mqtt_fan_in", measure: |arguments| mqtt::FAN_IN.measure(arguments) },
    Group { name: "mqtt_fan_out", measure: |arguments| mqtt::FAN_OUT.measure(arguments) },
    Group { name: "mqtt_across", measure: |arguments| mqtt::ACROSS.measure(arguments) },
    Group { name: "mqtt_durable", measure: |arguments| mqtt::DURABLE.measure(arguments) },
    Group { name: "mqtt_idle", measure: mqtt_idle::mqtt_idle },
];
