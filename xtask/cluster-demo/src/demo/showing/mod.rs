//! Drives the optional scenarios: WebAssembly modules, containers, a job, topics and replicated data. They
//! are prepared before any node starts, so that a missing prerequisite is reported at once, and then run
//! alongside the file workload.

mod data;
mod errands;
mod jobs;
mod topics;

use std::time::Duration;

use super::{Demo, now};
use crate::AnyError;
use crate::options::{Options, Part};
use crate::shown::{Containers, Daemon, Data, Job, Modules, Topics, make_guest};

/// How long the cluster must be left unchanged to count as stable.
const REST: Duration = Duration::from_secs(10);

impl Demo {
    /// Prepares the scenarios that `options` enables.
    ///
    /// # Errors
    /// Fails if a prerequisite is missing, with a message that says what to install. No node has been started
    /// at that point.
    pub(crate) async fn equip(&mut self, options: &Options) -> Result<(), AnyError> {
        self.tcp = options.tcp;
        if options.parts.contains(&Part::Jobs) {
            self.job = Some(Job::default());
            self.drivers.has_job = true;
        }
        if options.parts.contains(&Part::Topics) {
            self.topics = Some(Topics::new(now()));
            self.drivers.has_topics = true;
        }
        if options.parts.contains(&Part::Data) {
            self.data = Some(Data::default());
            self.drivers.has_data = true;
        }
        if options.parts.contains(&Part::Wasm) {
            let guest = make_guest().map_err(|error| format!("--with wasm: {error}"))?;
            self.drivers.module_key = Some(guest.key);
            self.errands.modules = Some(Modules::new(guest.versions));
        }
        if options.parts.contains(&Part::Docker) {
            let daemon =
                Daemon::find(self.folder()).await.map_err(|error| format!("--with docker: {error}"))?;
            let whose = if daemon.is_private() {
                "a private Docker daemon that the demo started"
            } else {
                "this machine's Docker daemon"
            };
            self.say(&format!("containers run on {whose}"));
            self.drivers.docker = Some(daemon.access());
            self.errands.containers = Some(Containers::new(daemon.archive()));
            self.daemon = Some(daemon);
        }
        Ok(())
    }

    /// Returns the number of incorrect results from files, WebAssembly calls and containers.
    pub(crate) fn wrong(&self) -> u64 {
        let modules = self.errands.modules.as_ref().map_or(0, |modules| modules.found.wrong);
        let containers = self.errands.containers.as_ref().map_or(0, |containers| containers.found.wrong);
        self.work.mismatches + modules + containers
    }

    /// Returns a short progress summary of the optional scenarios for the live view.
    pub(crate) fn shown(&self) -> String {
        let mut shown = String::new();
        if let Some(job) = &self.job {
            let found = job.found(&self.board);
            shown.push_str(&format!("· job {}/{} ", found.running_at_end, found.desired));
        }
        if let Some(topics) = &self.topics {
            shown.push_str(&format!("· {} ", topics.figures()));
        }
        if let Some(data) = &self.data {
            let found = data.found();
            shown.push_str(&format!("· {} objects, {} records ", found.objects, found.records));
        }
        if let Some(modules) = &self.errands.modules {
            shown.push_str(&format!("· {} wasm calls ", modules.found.calls));
        }
        if let Some(containers) = &self.errands.containers {
            shown.push_str(&format!("· {} containers ", containers.found.ended()));
        }
        shown
    }

    /// Returns whether the cluster is balanced and has not been changed for `STABLE_AFTER`.
    pub(crate) fn is_at_rest(&self) -> bool {
        now() - self.changed_at >= REST && self.board.is_balanced()
    }
}
