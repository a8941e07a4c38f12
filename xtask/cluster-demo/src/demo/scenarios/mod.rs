//! Drives the optional scenarios: WebAssembly modules, containers, a job, topics and replicated data. They
//! are prepared before any node starts, so that a missing prerequisite is reported at once, and then run
//! alongside the file workload.

mod data;
mod jobs;
mod operations;
mod topics;

use std::time::Duration;

use super::{Demo, now};
use crate::AnyError;
use crate::checks::{Containers, Daemon, Data, Job, Modules, Topics, make_guest};
use crate::options::{Options, Scenario};

/// How long the cluster must be left unchanged to count as stable.
const STABLE_AFTER: Duration = Duration::from_secs(10);

impl Demo {
    /// Prepares the scenarios that `options` enables.
    ///
    /// # Errors
    /// Fails if a prerequisite is missing, with a message that says what to install. No node has been started
    /// at that point.
    pub(crate) async fn prepare_scenarios(&mut self, options: &Options) -> Result<(), AnyError> {
        if !cfg!(feature = "services") && options.scenarios.iter().any(|scenario| scenario.needs_services()) {
            return Err("these scenarios need the services: build the demo with --features services".into());
        }

        self.tcp = options.tcp;
        self.drivers.has_operators =
            [Scenario::Batches, Scenario::Dashboard].iter().any(|it| options.scenarios.contains(it));
        if options.scenarios.contains(&Scenario::Jobs) {
            self.job = Some(Job::default());
            self.drivers.has_job = true;
        }
        if options.scenarios.contains(&Scenario::Topics) {
            self.topics = Some(Topics::new(now()));
            self.drivers.has_topics = true;
        }
        if options.scenarios.contains(&Scenario::Data) {
            self.data = Some(Data::default());
            self.drivers.has_data = true;
        }
        if options.scenarios.contains(&Scenario::Wasm) {
            let guest = make_guest().map_err(|error| format!("--with wasm: {error}"))?;
            self.drivers.module_key = Some(guest.key);
            self.operations.modules = Some(Modules::new(guest.versions));
        }
        if options.scenarios.contains(&Scenario::Docker) {
            let daemon =
                Daemon::find(self.directory()).await.map_err(|error| format!("--with docker: {error}"))?;
            let description = if daemon.is_private() {
                "a private Docker daemon that the demo started"
            } else {
                "this machine's Docker daemon"
            };
            self.log(&format!("containers run on {description}"));
            self.drivers.docker = Some(daemon.access());
            self.operations.containers = Some(Containers::new(daemon.archive()));
            self.daemon = Some(daemon);
        }
        Ok(())
    }

    /// Returns the number of incorrect results from files, WebAssembly calls and containers.
    pub(crate) fn wrong_results(&self) -> u64 {
        let modules = self.operations.modules.as_ref().map_or(0, |modules| modules.report.wrong);
        let containers = self.operations.containers.as_ref().map_or(0, |containers| containers.report.wrong);
        self.work.borrow().mismatches + modules + containers
    }

    /// Returns a short progress summary of the optional scenarios for the live view.
    pub(crate) fn summary(&self) -> String {
        let mut summary = String::new();
        if let Some(job) = &self.job {
            let report = job.report(&self.cluster);
            summary.push_str(&format!("· job {}/{} ", report.running_at_end, report.desired));
        }
        if let Some(topics) = &self.topics {
            summary.push_str(&format!("· {} ", topics.summary()));
        }
        if let Some(data) = &self.data {
            let report = data.report();
            summary.push_str(&format!("· {} objects, {} records ", report.objects, report.records));
        }
        if let Some(modules) = &self.operations.modules {
            summary.push_str(&format!("· {} wasm calls ", modules.report.calls));
        }
        if let Some(containers) = &self.operations.containers {
            summary.push_str(&format!("· {} containers ", containers.report.ended()));
        }
        summary
    }

    /// Returns whether the cluster is balanced and has not been changed for `STABLE_AFTER`.
    pub(crate) fn is_stable(&self) -> bool {
        now() - self.changed_at >= STABLE_AFTER && self.cluster.is_balanced()
    }
}
