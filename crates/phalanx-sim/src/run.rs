//! Runs a simulation for each of its seeds, deterministically.

use std::collections::BTreeSet;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use phalanx_base::Role;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::faults::{Episode, inject};
use crate::prober::{
    damage_disks, drain_workers, move_data, run_callers, run_finite_jobs, run_jobs, run_topic_clients,
    run_updates, run_writers, watch_controls,
};
use crate::report::{ONLY, Report, SEED, explain};
use crate::sampler::watch_owners;
use crate::sim::Sim;
use crate::world::World;

/// Length of the quiet period, in which the cluster is observed after the last fault.
const QUIET_TIME: Duration = Duration::from_secs(120);

/// Interval between checks for a violation, if the run ends at the first one.
const VIOLATION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of runs spent on minimizing the fault schedule of a failing seed.
const SHRINK_RUNS_MAX: usize = 48;

impl Sim {
    /// Runs the scenario once for each seed, and checks all properties throughout.
    ///
    /// # Panics
    ///
    /// Panics if a property is violated or the scenario panics. The message gives the seed, the violations,
    /// the faults, and how to replay the run.
    pub fn run<F>(&self, scenario: impl Fn(Cluster) -> F)
    where
        F: Future<Output = ()>,
    {
        for seed in self.chosen_seeds() {
            let report = self.run_seed(seed, &scenario);
            if !report.is_good() {
                let report = self.shrink(&report, &scenario);
                panic!("{}", explain(&report));
            }
        }
    }

    fn chosen_seeds(&self) -> std::ops::Range<u64> {
        match std::env::var(SEED).ok().and_then(|seed| seed.parse().ok()) {
            Some(seed) => seed..seed + 1,
            None => self.seeds.clone(),
        }
    }

    /// Runs one seed and returns its report. If `PHALANX_SIM_ONLY` is set, injects only the episodes that it
    /// lists.
    pub fn run_seed<F>(&self, seed: u64, scenario: impl Fn(Cluster) -> F) -> Report
    where
        F: Future<Output = ()>,
    {
        let only = std::env::var(ONLY).ok();
        let only = only.map(|list| list.split(',').filter_map(|number| number.trim().parse().ok()).collect());
        self.run_only(seed, only.as_ref(), &scenario)
    }

    /// Runs one seed with the episodes listed in `only`, or with all episodes if it is `None`.
    fn run_only<F>(
        &self,
        seed: u64,
        only: Option<&BTreeSet<usize>>,
        scenario: &impl Fn(Cluster) -> F,
    ) -> Report
    where
        F: Future<Output = ()>,
    {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        // Tokio wakes competing tasks in random order. Seeding that order requires `tokio_unstable`.
        #[cfg(tokio_unstable)]
        runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_be_bytes()));
        let runtime = runtime.enable_time().start_paused(true).build();
        let runtime = runtime.expect("building a runtime without threads or I/O should not fail");
        let report = runtime.block_on(self.simulate(seed, only, scenario));
        drop(runtime);
        report
    }

    async fn simulate<F>(
        &self,
        seed: u64,
        only: Option<&BTreeSet<usize>>,
        scenario: &impl Fn(Cluster) -> F,
    ) -> Report
    where
        F: Future<Output = ()>,
    {
        let world = World::new(seed, self.plan());
        let names = |role| -> Vec<String> {
            let machines = world.machines.iter().filter(|(_, machine)| machine.role == role);
            machines.map(|(name, _)| name.clone()).collect()
        };
        let (controls, workers) = (names(Role::Control), names(Role::Worker));
        let episodes =
            self.faults.episodes(seed, self.fault_time, &controls, &workers).into_iter().enumerate();
        let episodes: Vec<(usize, Episode)> =
            episodes.filter(|(number, _)| only.is_none_or(|only| only.contains(number))).collect();
        let cluster = Cluster::new(world.clone(), self);
        tokio::spawn(world.network.clone().deliver());
        for name in world.machines.keys() {
            let start = (self.starts)(name, seed);
            if start.is_zero() {
                world.clone().ensure_running(name.clone()).await;
            } else {
                let (world, name) = (world.clone(), name.clone());
                tokio::spawn(async move {
                    sleep(start).await;
                    world.ensure_running(name).await;
                });
            }
        }
        tokio::spawn(watch_owners(world.clone()));
        self.spawn_workloads(&cluster);
        let played = run_scenario(&cluster, &episodes, scenario(cluster.clone()));
        let failed = tokio::select! {
            biased;
            () = wait_for_violation(&cluster), if self.until_broken => None,
            failed = played => failed,
        };
        let report = Report {
            seed,
            hash: world.trace.finish(),
            simulated: cluster.elapsed(),
            options: self.options(),
            episodes,
            violations: world.history.violations(),
            counts: world.history.counts(),
            datagrams: world.network.sent().0,
            failed,
        };
        world.end_all();
        report
    }

    /// Spawns the built-in workloads and simulated operators that are enabled.
    fn spawn_workloads(&self, cluster: &Cluster) {
        if self.probed {
            tokio::spawn(run_callers(cluster.clone()));
        }
        if self.supervised {
            tokio::spawn(watch_controls(cluster.clone()));
            tokio::spawn(run_jobs(cluster.clone()));
        }
        if self.has_lifecycles {
            tokio::spawn(run_finite_jobs(cluster.clone()));
            tokio::spawn(run_updates(cluster.clone()));
        }
        if self.drained {
            tokio::spawn(drain_workers(cluster.clone()));
        }
        if let Some(writes) = cluster.writes.clone() {
            tokio::spawn(run_writers(cluster.clone(), writes));
            tokio::spawn(move_data(cluster.clone()));
        }
        if self.has_disk_damage {
            tokio::spawn(damage_disks(cluster.clone()));
        }
        if let Some(subscribers) = cluster.subscribers.clone() {
            tokio::spawn(run_topic_clients(cluster.clone(), subscribers));
        }
    }

    /// Minimizes the fault schedule of a failed run by removing episodes as long as the same property is
    /// still violated. Returns the report of the smallest failing run that it found.
    pub fn shrink<F>(&self, failed: &Report, scenario: &impl Fn(Cluster) -> F) -> Report
    where
        F: Future<Output = ()>,
    {
        let same = |report: &Report| match (failed.violations.first(), report.violations.first()) {
            (Some(one), Some(other)) => one.property == other.property,
            (None, None) => failed.failed.is_some() && report.failed.is_some(),
            _ => false,
        };
        let mut best = failed.clone();
        let mut size = best.episodes.len().div_ceil(2);
        let mut runs = 0;
        while size > 0 && runs < SHRINK_RUNS_MAX {
            let numbers: Vec<usize> = best.episodes.iter().map(|(number, _)| *number).collect();
            let mut shorter = None;
            for chunk in numbers.chunks(size) {
                runs += 1;
                let only = numbers.iter().filter(|number| !chunk.contains(number)).copied().collect();
                let report = self.run_only(best.seed, Some(&only), scenario);
                if same(&report) {
                    shorter = Some(report);
                    break;
                }
                if runs >= SHRINK_RUNS_MAX {
                    break;
                }
            }
            match shorter {
                Some(report) => best = report,
                None => size /= 2,
            }
            size = size.min(best.episodes.len());
        }
        best
    }
}

/// Runs a scenario while its faults are injected, then observes the quiet period. Returns the panic message
/// if the scenario panicked.
async fn run_scenario(
    cluster: &Cluster,
    episodes: &[(usize, Episode)],
    scenario: impl Future<Output = ()>,
) -> Option<String> {
    let world = cluster.world.clone();
    let episodes = episodes.iter().map(|(_, episode)| episode.clone()).collect();
    let injected = tokio::spawn(inject(world.clone(), 0, episodes));
    let outcome = AssertUnwindSafe(scenario).catch_unwind().await;
    // The injection task neither panics nor is aborted, so joining it cannot fail.
    let _ = injected.await;
    cluster.wait_for_faults().await;
    let quiet_until = cluster.elapsed() + QUIET_TIME;
    if let Err(panic) = outcome {
        return Some(panic_message(&*panic));
    }
    cluster.settle().await;
    sleep(quiet_until.saturating_sub(cluster.elapsed())).await;
    cluster.check_still_settled().await;
    world.history.finish();
    None
}

/// Waits until a property is violated.
async fn wait_for_violation(cluster: &Cluster) {
    while cluster.history().violations().is_empty() {
        sleep(VIOLATION_POLL_INTERVAL).await;
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}
