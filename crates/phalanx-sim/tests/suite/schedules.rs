//! Each tick of a schedule creates exactly one batch or is recorded as missed, through faults and changes of the clocks.

use std::time::Duration;

use futures_util::future::{join, join_all};
use phalanx::{
    JobHandler, OverlapPolicy, RunOutcome, Schedule, ScheduleProblemKind, ScheduleStatus, TaskContext,
    job_class,
};
use phalanx_sim::{self as sim, Blackout, Class, Cluster, Effect, Fault, Faults, Sim};

const SECOND: Duration = Duration::from_secs(1);

/// The wall-clock time at which a simulation starts, which is 1 January 2026, in seconds.
const START: u64 = 1_767_225_600;
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

job_class! { struct Chore = "chore", version 1 { task: () => () } }

impl JobHandler<Chore> for Chore {
    async fn task(&self, _: TaskContext<Chore>, (): ()) -> Result<(), phalanx::Nothing> {
        Ok(())
    }
}

fn three_controls() -> Sim {
    sim::cluster().controls(3).workers(1).worker(|builder, _| builder.job::<Chore>(Chore))
}

async fn start(cluster: &Cluster) {
    cluster.formed().await;
    cluster.sleep(15 * SECOND).await;
}

/// Creates a schedule that keeps its runs, so that the batches can be compared with its history.
async fn apply(cluster: &Cluster, name: &str, every: &str) -> ScheduleStatus {
    let schedule = Schedule::new(name, every).time_zone("Europe/Berlin").overlap(OverlapPolicy::Allow);
    Box::pin(cluster.any_control().batch::<Chore>([()]).schedule(schedule.keep(30))).await.unwrap()
}

/// Sets every wall clock to `time` after the simulation's start, for `length`.
async fn set_clocks(cluster: &Cluster, time: u64, length: Duration) {
    let ahead_ms = (time * 1_000) as i64 - cluster.elapsed().as_millis() as i64;
    let nodes = ["control-1", "control-2", "control-3", "worker-1"].map(str::to_owned);
    join_all(nodes.map(|node| cluster.during(Fault::ClockJump { node, ahead_ms }, length))).await;
}

/// Returns a schedule's status, after checking that the batches are those of its history, and one per tick.
async fn checked(cluster: &Cluster, name: &str) -> ScheduleStatus {
    let control = cluster.any_control();
    let status = control.batches().schedules().describe(name).await.unwrap();
    let batches = control.consensus().local_entries(format!("batch-name/{name}-")).await.unwrap();
    let batches: Vec<&str> = batches.iter().map(|entry| &entry.key["batch-name/".len()..]).collect();
    let mut recorded: Vec<&str> = status.runs.iter().filter_map(|run| run.batch.as_deref()).collect();
    recorded.sort_unstable();
    assert_eq!(batches, recorded);
    assert!(!batches.iter().any(|batch| batch.contains("Z-")), "a tick has two batches: {batches:?}");
    status
}

/// Asserts that each tick from `first_ms` up to the next one is in exactly one entry of the history.
fn assert_complete(status: &ScheduleStatus, first_ms: u64, step_ms: u64) {
    let mut runs: Vec<_> =
        status.runs.iter().filter(|run| run.ticks > 0 && run.tick_ms < status.next_ms[0]).collect();
    runs.sort_by_key(|run| run.tick_ms);
    let end = runs.iter().fold(first_ms, |next, run| {
        assert_eq!((run.tick_ms, run.last_tick_ms), (next, next + (run.ticks - 1) * step_ms), "{status:#?}");
        run.last_tick_ms + step_ms
    });
    assert_eq!(end, status.next_ms[0], "{status:#?}");
}

/// Returns the times of the runs within a day, in seconds after the day's start in UTC.
fn runs_on(status: &ScheduleStatus, day: u64) -> Vec<u64> {
    let runs = status.runs.iter().rev().filter(|run| run.batch.is_some());
    let times = runs.filter_map(|run| (run.tick_ms / 1_000).checked_sub(START + day * DAY));
    times.filter(|time| *time < DAY).collect()
}

#[test]
fn each_tick_runs_once_or_is_missed_through_faults() {
    use Class::{ClockJump, Crash, Leave, OneWay, Partition, Pause, SilentCrash};
    let faults = Faults::only([Partition, OneWay, Crash, SilentCrash, Pause, Leave, ClockJump]);
    let sim = three_controls().faults(faults.episodes_per_minute(6.0)).fault_time(150 * SECOND);
    sim.run(async |cluster| {
        let mut firsts = Vec::new();
        for name in ["a", "b", "c"] {
            // A fault may interrupt the request, and the next one then updates the schedule.
            firsts.push(loop {
                cluster.sleep(SECOND).await;
                let Some(control) = cluster.control(1 + cluster.number() as usize % 3) else { continue };
                let schedule = Schedule::new(name, "20s").overlap(OverlapPolicy::Allow).keep(30);
                let applied = Box::pin(control.batch::<Chore>([()]).schedule(schedule));
                if let Ok(Ok(status)) = tokio::time::timeout(10 * SECOND, applied).await {
                    break (name, status.runs.last().map_or(status.next_ms[0], |run| run.tick_ms));
                }
            });
        }
        cluster.sleep((310 * SECOND).saturating_sub(cluster.elapsed())).await;
        for (name, first_ms) in firsts {
            let status = checked(&cluster, name).await;
            assert_complete(&status, first_ms, 20_000);
            let has_recovered = status.next_ms[0] == (START + 320) * 1_000;
            let mut problems = status.problems.iter();
            assert!(
                has_recovered || problems.any(|it| it.kind == ScheduleProblemKind::Stalled),
                "{status:#?}"
            );
        }
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn week_of_downtime_and_both_daylight_saving_changes() {
    let (spring, autumn) = (87, 297);
    three_controls().run(async |cluster| {
        start(&cluster).await;
        let first_ms = apply(&cluster, "hourly", "30 * * * *").await.next_ms[0];
        apply(&cluster, "nightly", "30 2 * * *").await;
        let week = async {
            cluster.sleep(SECOND).await;
            set_clocks(&cluster, 7 * DAY, 60 * SECOND).await;
        };
        join(cluster.blackout(Blackout::Crash, 5 * SECOND), week).await;
        // The clocks are set 100 seconds early, because a node needs up to 90 to notice and accept a jump.
        for time in [spring * DAY + HOUR, autumn * DAY + HOUR / 2] {
            set_clocks(&cluster, time - 100, 105 * SECOND).await;
        }
        let check = async {
            cluster.sleep(105 * SECOND).await;
            let (hourly, nightly) = (checked(&cluster, "hourly").await, checked(&cluster, "nightly").await);
            assert_complete(&hourly, first_ms, HOUR * 1_000);
            let oldest = |status: &ScheduleStatus| status.runs.last().map(|run| (run.outcome, run.ticks));
            assert_eq!(oldest(&hourly), Some((RunOutcome::Missed, 7 * 24 - 1)));
            assert_eq!(oldest(&nightly), Some((RunOutcome::Missed, 6)));
            assert_eq!((runs_on(&nightly, spring), runs_on(&nightly, autumn)), (vec![HOUR], vec![HOUR / 2]));
            assert_eq!(runs_on(&hourly, autumn), [HOUR / 2, 3 * HOUR / 2]);
            assert_eq!(nightly.totals.started + nightly.totals.missed, autumn + 1);
        };
        join(set_clocks(&cluster, autumn * DAY + 3 * HOUR / 2 - 100, 110 * SECOND), check).await;
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn schedule_goes_on_after_all_clocks_were_a_year_ahead() {
    three_controls().run(async |cluster| {
        start(&cluster).await;
        let first_ms = apply(&cluster, "s", "20s").await.next_ms[0];
        set_clocks(&cluster, 365 * DAY, 70 * SECOND).await;
        cluster.sleep((210 * SECOND).saturating_sub(cluster.elapsed())).await;
        let status = checked(&cluster, "s").await;
        assert_complete(&status, first_ms, 20_000);
        assert!(
            !runs_on(&status, 365).is_empty() && runs_on(&status, 0).ends_with(&[180, 200]),
            "{status:#?}"
        );
    });
}

/// The other writes are manual runs. They stand for a second node that believes that it owns the schedule.
#[test]
#[ignore = "slow: a long simulation"]
fn tick_that_is_in_flight_loses_against_another_write() {
    three_controls().run(async |cluster| {
        start(&cluster).await;
        let leader = cluster.any_control().consensus().local_status().leader;
        let (leaders, followers): (Vec<_>, Vec<_>) =
            (1..=3).filter_map(|it| cluster.control(it)).partition(|it| Some(it.id()) == leader.as_ref());
        let (names, schedules) = (["a", "b", "c", "d"], leaders[0].batches().schedules());
        for name in names {
            apply(&cluster, name, "40s").await;
        }
        // Each follower in turn is slow, so that the leader and the other one overtake its writes.
        for (round, follower) in (1..).zip(followers) {
            cluster.sleep(round * 40 * SECOND - SECOND - cluster.elapsed()).await;
            let (from, to) = (vec![follower.id().to_string()], vec![leaders[0].id().to_string()]);
            let effect = Effect::Delay { by: SECOND / 5, jitter: Duration::ZERO };
            cluster.fault(Fault::Network { effect, from, to, both_ways: false }, 3 * SECOND);
            cluster.sleep(SECOND).await;
            for _ in 0..5 {
                cluster.sleep(SECOND / 8).await;
                for run in join_all(names.map(|name| schedules.run(name))).await {
                    run.unwrap();
                }
            }
        }
        cluster.sleep(10 * SECOND).await;
        let mut has_lost = false;
        for name in names {
            let status = checked(&cluster, name).await;
            assert_complete(&status, (START + 40) * 1_000, 40_000);
            has_lost |=
                status.runs.iter().any(|it| it.ticks == 1 && it.started_ms > Some(it.tick_ms + 1_000));
        }
        assert!(has_lost, "no tick was in flight");
    });
}
