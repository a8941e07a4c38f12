//! The demo's sequence of steps, and the report of their results.

use std::time::Duration;

use phalanx_core::SystemEntropy;

use super::addresses::free_addresses;
use super::{Demo, Quit, millis, now};
use crate::AnyError;
use crate::cluster::Condition;
use crate::options::{Options, Scenario};
use crate::report::{Findings, KilledControl, Report};
use crate::work::{Progress, Work};

/// The timeout for the cluster to form.
const FORM_TIMEOUT: Duration = Duration::from_secs(30);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for the remaining work after the user has quit.
const QUIT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the workload runs before the first fault is injected, counted from its first result.
const WARM_UP: Duration = Duration::from_secs(2);

impl Demo {
    /// Runs the demo from start to finish. In live mode, runs until the user quits.
    pub(crate) async fn perform(&mut self, options: &Options, work: Work) -> Result<(), AnyError> {
        self.form(options).await?;
        self.start_workload(options, work).await?;
        self.runs_operations = true;
        self.begin_job().await?;
        self.begin_topics().await?;
        self.begin_data().await?;
        let working_since = now();
        if self.screen.is_none() || options.script {
            self.run_until(FORM_TIMEOUT, |demo| demo.work.borrow().done > 0).await?;
            self.run_until(WARM_UP, |_| false).await?;
            self.follow_script(options).await?;
            self.findings.script_done = true;
        }
        if self.screen.is_some() {
            self.accepts_keys = true;
            while !self.run_until(DRAIN_TIMEOUT, |_| false).await? {}
        }
        let least = Duration::from_secs(options.seconds);
        self.run_until(least.saturating_sub(now() - working_since), |_| false).await?;
        self.finish_pass().await?;
        self.findings.batch_stalled.clone_from(&self.stall);
        self.stop_workload().await?;
        self.drain(DRAIN_TIMEOUT).await
    }

    /// Waits for the end of the current pass, which shows that the workload has survived the last fault. A large input or a
    /// busy machine gets more time, for as long as new files are verified.
    async fn finish_pass(&mut self) -> Result<(), AnyError> {
        let passes = self.work.borrow().passes;
        let has_passed = |work: &Progress| work.passes > passes && work.is_verified;

        loop {
            let done = self.work.borrow().done;
            let is_over = self.run_until(DRAIN_TIMEOUT, |demo| has_passed(&demo.work.borrow())).await?;
            let work = self.work.borrow();
            if is_over || work.done == done || work.passes > passes {
                return Ok(());
            }
        }
    }

    async fn follow_script(&mut self, options: &Options) -> Result<(), AnyError> {
        let has = |scenario| options.scenarios.contains(&scenario);
        if has(Scenario::Kill) {
            let killed = self.kill_control().await?;
            self.findings.killed_worker = self.kill_worker().await?;
            if let Some((killed, killed_at)) = killed
                && let Some(settled_ms) = self.wait(&Condition::Balanced, killed_at).await?
            {
                self.findings.killed_control = Some(KilledControl { settled_ms, ..killed });
            }
        }
        if has(Scenario::Join) {
            self.findings.joined_control = self.join_control().await?;
            self.findings.joined_worker = self.join_worker().await?;
        }
        if has(Scenario::Pause) {
            self.findings.paused_control = self.pause_control().await?;
        }
        if has(Scenario::Leave) {
            self.findings.left_control = self.leave_control().await?;
        }
        if has(Scenario::Silence) {
            self.freeze_and_kill().await?;
        }
        if has(Scenario::Jobs) {
            self.replace_in_job().await?;
        }
        Ok(())
    }

    async fn form(&mut self, options: &Options) -> Result<(), AnyError> {
        self.peers.send_replace(free_addresses(options.controls, &SystemEntropy::new())?);
        let since = now();
        for _ in 0..options.controls {
            self.start_control(options.controls)?;
        }
        for _ in 0..options.workers {
            self.start_worker()?;
        }
        self.log(&format!(
            "started the nodes (control nodes: {}, workers: {})",
            options.controls, options.workers
        ));
        self.broadcast_workers().await?;
        let all = self.cluster.controls.clone();
        if !self.has_formed(|demo| demo.cluster.all_see_active(&all)).await? {
            return Err(
                "the control nodes did not discover each other: run with RUST_LOG=info to see why".into()
            );
        }
        self.log_success("the control nodes have discovered each other");
        if !self.has_formed(|demo| demo.cluster.is_settled()).await? {
            return Err(
                "the workers did not connect to their control nodes: run with RUST_LOG=info to see why"
                    .into(),
            );
        }
        self.findings.formed_ms = millis(now() - since);
        self.log_success(&format!(
            "every worker has a proxy: the cluster formed in {} ms",
            self.findings.formed_ms
        ));
        self.changes.snapshot("at the start", &self.cluster);
        Ok(())
    }

    /// Waits during startup until `holds` returns true. Returns `false` on timeout.
    ///
    /// # Errors
    /// Fails if a node exits, since the cluster can then no longer form.
    async fn has_formed(&mut self, holds: impl Fn(&Demo) -> bool) -> Result<bool, AnyError> {
        let has_ended = |demo: &Demo| demo.findings.ended_by_themselves > 0;
        let is_over = self.run_until(FORM_TIMEOUT, |demo| has_ended(demo) || holds(demo)).await?;
        if has_ended(self) {
            return Err("a node exited before the cluster formed: see its output above".into());
        }
        Ok(is_over)
    }

    /// Finishes the work in flight after the user has quit. Stops waiting if the user quits again.
    pub(crate) async fn finish_after_quit(&mut self) -> Result<(), AnyError> {
        self.log("quitting: waiting for the work in flight; press q again to stop waiting");
        self.operations.close();
        let result = match self.stop_workload().await {
            Ok(()) => self.drain(QUIT_TIMEOUT).await,
            quit => quit,
        };
        match result {
            Err(error) if !error.is::<Quit>() => Err(error),
            _ => Ok(()),
        }
    }

    /// Waits for every task and scenario to finish. `timeout` applies to each wait separately.
    async fn drain(&mut self, timeout: Duration) -> Result<(), AnyError> {
        self.end_operations(timeout).await?;
        let all_ended = |Demo { cluster, .. }: &Demo| {
            cluster.emitting.is_empty()
                && cluster.tally.unended(&cluster.workers) == 0
                && cluster.missing_events() == 0
        };
        self.run_until(timeout, all_ended).await?;
        self.end_job(timeout).await?;
        self.end_topics(timeout).await?;
        self.end_data(timeout).await?;
        let done = self.work.borrow().done;
        self.log_success(&format!("{done} files processed and verified"));
        Ok(())
    }

    fn findings(&self) -> Findings {
        let job = self.job.as_ref().map(|job| job.report(&self.cluster));
        let wasm = self.operations.modules.as_ref().map(|modules| modules.report.clone());
        let docker = self.operations.containers.as_ref().map(|containers| containers.report.clone());
        let topics = self.topics.as_ref().map(|topics| topics.report());
        let data = self.data.as_ref().map(|data| data.report());
        Findings { jobs: job, topics, data, wasm, docker, ..self.findings.clone() }
    }

    /// Builds the report from the results so far.
    pub(crate) fn report(&self, options: &Options) -> Report {
        let (counts, all) = (&self.cluster.counts, &self.cluster.samples.all);
        let work = self.work.borrow();
        Report {
            controls: options.controls,
            workers: options.workers,
            files: work.files,
            passes: work.passes,
            bytes: work.bytes,
            verified: work.is_verified && work.lost == 0,
            mismatches: work.mismatches,
            lost: work.lost,
            requests: all.count,
            requests_failed: counts.requests_failed,
            requests_failed_reasons: self.cluster.reasons.clone(),
            request_p50_us: all.percentile(50),
            request_p99_us: all.percentile(99),
            events: counts.events,
            redelivered: counts.redelivered,
            duplicates: counts.duplicates,
            repeated_after_crash: counts.repeated_after_crash,
            gaps: counts.gaps + self.cluster.missing_events(),
            retried_tasks: work.retried,
            findings: self.findings(),
            changes: self.changes.settled.clone(),
            orphans: 0,
        }
    }
}
