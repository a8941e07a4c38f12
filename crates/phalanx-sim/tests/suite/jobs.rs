//! Tests the built-in jobs on small clusters: workers are drained and restarted, and whole clusters crash
//! or lose their disks.

use std::time::Duration;

use phalanx::{Count, JobClass, JobName, Jobs, Nothing, Transaction};
use phalanx_sim as sim;
use phalanx_sim::properties::name;
use phalanx_sim::{Blackout, Fault, Faults};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn jobs_keep_their_tasks_while_workers_are_drained() {
    let sim = sim::cluster().controls(1).workers(3).supervised().drained();
    let report = sim.run_seed(1, async |cluster| cluster.sleep(60 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
fn success_is_final_and_bad_version_does_not_spread_while_workers_are_cut_off() {
    let sim = sim::cluster().controls(1).workers(3).job_lifecycles();
    let report = sim.run_seed(1, async |cluster| cluster.sleep(110 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
fn jobs_keep_their_tasks_during_a_rolling_restart() {
    let leave = |node: &str| Fault::Leave { node: node.to_owned() };
    let crash = Fault::Crash { node: "control-1".to_owned(), silent: false, wipe: false };
    let faults = Faults::none()
        .episode(10 * SECOND, 5 * SECOND, leave("worker-1"))
        .episode(25 * SECOND, 5 * SECOND, leave("worker-2"))
        .episode(40 * SECOND, 5 * SECOND, crash);
    let sim = sim::cluster().controls(2).workers(2).supervised().faults(faults);
    let report = sim.run_seed(1, async |cluster| cluster.sleep(50 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
fn jobs_survive_overlapping_crashes_of_a_pair() {
    let crash = |number: u8| Fault::Crash { node: format!("control-{number}"), silent: false, wipe: false };
    let faults = Faults::none().episode(4_800 * SECOND / 1_000, 13 * SECOND, crash(2)).episode(
        8_700 * SECOND / 1_000,
        8 * SECOND,
        crash(1),
    );
    let sim = sim::cluster().controls(2).workers(2).supervised().faults(faults);
    let report = sim.run_seed(1, async |cluster| cluster.sleep(30 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}

#[test]
#[ignore = "slow: a long simulation"]
fn changes_and_successes_survive_crashes_of_all_nodes() {
    sim::cluster().controls(3).workers(3).job_lifecycles().run(async |cluster| {
        for _ in 0..2 {
            cluster.sleep(45 * SECOND).await;
            cluster.blackout(Blackout::Crash, 2 * SECOND).await;
        }
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn jobs_run_again_after_the_disks_of_two_or_all_voters_are_lost() {
    for lost in [2, 3] {
        sim::cluster().controls(3).workers(2).supervised().run(async |cluster| {
            cluster.sleep(30 * SECOND).await;
            for number in 1..=lost {
                let node = format!("control-{number}");
                cluster.fault(Fault::Crash { node, silent: false, wipe: true }, 2 * SECOND);
            }
        });
    }
}

#[test]
fn lost_changes_and_increments_are_violations() {
    let report = sim::cluster().controls(3).supervised().run_seed(1, async |cluster| {
        cluster.sleep(40 * SECOND).await;
        let loss = Transaction::new().delete_prefix("core/jobs/");
        cluster.any_control().consensus().commit(loss).await.unwrap();
        cluster.sleep(60 * SECOND).await;
    });
    for property in [name::CHANGE_KEPT, name::EDITS_COUNT] {
        let is_violated = report.violations.iter().any(|violation| violation.property == property);
        assert!(is_violated, "{property} holds in {}", sim::explain(&report));
    }
}

/// A job class that no worker handles, so its job is stored but never runs.
struct Idle;

impl JobClass for Idle {
    const NAME: &'static str = "idle";
    const VERSION: u32 = 1;
    type Request = Nothing;
    type Reply = Nothing;
    type Task = ();
    type Output = ();
    type Command = Nothing;
    type CommandReply = Nothing;
    type Event = Nothing;
    type Error = Nothing;
}

#[test]
fn change_is_acknowledged_only_once_it_survives_a_blackout() {
    sim::cluster().controls(2).run(async |cluster| {
        cluster.formed().await;
        for control in ["control-1", "control-2"] {
            cluster.fault(Fault::DiskFull { node: control.to_owned() }, 40 * SECOND);
        }
        cluster.sleep(SECOND).await;
        let name: JobName = "idle".parse().unwrap();
        let spec = Jobs::spec::<Idle>(name.clone(), &(), Count::Exactly(1)).unwrap();
        let jobs = cluster.control(1).unwrap().jobs();
        jobs.apply(spec.clone()).await.expect_err("no disk can take the change");
        cluster.sleep(60 * SECOND).await;
        jobs.apply(spec).await.unwrap();
        cluster.blackout(Blackout::Crash, SECOND).await;
        for number in [1, 2] {
            let control = cluster.control(number).unwrap();
            assert!(control.jobs().job(&name).await.is_some(), "{} lost the job", control.id());
        }
    });
}

/// A control node restarts with an empty disk while the clocks of all three control nodes differ. Once ready,
/// it must know the existing job.
#[test]
fn control_node_with_a_wrong_clock_knows_the_jobs_once_ready() {
    sim::cluster().controls(3).run(async |cluster| {
        cluster.formed().await;
        let name: JobName = "idle".parse().unwrap();
        let spec = Jobs::spec::<Idle>(name.clone(), &(), Count::Exactly(1)).unwrap();
        cluster.control(2).unwrap().jobs().apply(spec).await.unwrap();
        cluster.sleep(30 * SECOND).await;
        let jump =
            |node: &str, hours: i64| Fault::ClockJump { node: node.to_owned(), ahead_ms: hours * 3_600_000 };
        cluster.fault(jump("control-2", 24), 60 * SECOND);
        cluster.fault(jump("control-1", -16), 60 * SECOND);
        let crash = Fault::Crash { node: "control-1".to_owned(), silent: false, wipe: true };
        cluster.during(crash, 5 * SECOND).await;
        let is_ready = || {
            let control = cluster.control(1);
            control
                .is_some_and(|one| one.formation().borrow().is_formed() && one.sync_state().borrow().is_whole)
        };
        cluster.wait_for("control-1 is ready", 20 * SECOND, is_ready).await;
        assert!(
            cluster.control(1).unwrap().jobs().job(&name).await.is_some(),
            "control-1 should know the job"
        );
    });
}

#[test]
fn jobs_have_their_tasks_again_after_random_crashes_and_leaves() {
    let faults = Faults::only([sim::Class::Crash, sim::Class::Leave]).episodes_per_minute(8.0);
    let sim = sim::cluster().controls(2).workers(2).supervised().faults(faults).fault_time(60 * SECOND);
    let report = sim.run_seed(1, async |cluster| cluster.sleep(60 * SECOND).await);
    assert!(report.is_good(), "{}", sim::explain(&report));
}
