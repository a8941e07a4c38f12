//! The workload of the scenario `names`: every control node uses the same few names, while a ledger follows their tasks.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{TaskError, TaskId};
use phalanx_sim::{Cluster, Effect, Fault, History, Sim};
use tokio::time::{Instant, sleep};

const NO_STALE_COMMAND: &str = "always: no task takes a command once a newer one has its name";
const NO_OVERLAP: &str = "always: two tasks of one name overlap only if a worker was frozen";
const TOKENS_RISE: &str = "always: each task of a name has a higher fencing token";
const NAME_REPORTED: &str = "always: a handler is started with its task's name";
const NAMES_FREED: &str = "eventually: every name is freed, and every named task ends at its handler";

const SECOND: Duration = Duration::from_secs(1);

const NAMES: u64 = 12;

/// The longest life of a task, in seconds. It exceeds a lease and the time until the kill.
const LIFE_MAX: u64 = 90;

/// The length of the scripted faults, which outlast a lease too.
const OUTAGE: Duration = Duration::from_secs(60);

job_class! {
    /// A task's input is its life in seconds.
    struct Session = "session", version 1 { task: u64 => (), command: () => (), event: (), error: AnyError }
}

#[derive(Default)]
struct Ledger {
    history: Option<Arc<History>>,
    /// The highest fencing token of each name.
    tokens: BTreeMap<String, u64>,
    started: BTreeSet<TaskId>,
    ended: BTreeSet<TaskId>,
}

thread_local! {
    /// A simulation runs all its nodes on one thread.
    static LEDGER: RefCell<Ledger> = RefCell::default();
}

fn report(property: &'static str, what: String) {
    if let Some(history) = LEDGER.with_borrow(|ledger| ledger.history.clone()) {
        history.violated(property, what);
    }
}

/// A task that takes its commands slowly, and ignores a request to stop if its life is odd.
async fn session(cx: TaskContext<Session>, life: u64) -> Result<(), AnyError> {
    let name = cx.name().unwrap_or_default();
    let token = cx.fencing_token().unwrap_or_default();
    let what = || format!("{} of {name} with the token {token}", cx.id());
    let is_superseded = || LEDGER.with_borrow(|ledger| ledger.tokens[&name] > token);

    let earlier = LEDGER.with_borrow_mut(|ledger| {
        ledger.started.insert(cx.id().clone());
        let highest = ledger.tokens.entry(name.clone()).or_default();
        std::mem::replace(highest, token.max(*highest))
    });
    if earlier >= token {
        report(TOKENS_RISE, what());
    }

    for _ in 0..life {
        let before = Instant::now();
        sleep(SECOND).await;
        let signal = tokio::time::timeout(Duration::ZERO, cx.recv()).await;

        let was_frozen = before.elapsed() > 10 * SECOND;
        if is_superseded() && !was_frozen {
            report(NO_OVERLAP, what());
        }
        match signal {
            Ok(Some(Signal::Command((), reply))) => {
                if is_superseded() {
                    report(NO_STALE_COMMAND, what());
                }
                cx.emit(()).await?;
                reply.send(Ok(())).await;
            }
            Ok(Some(Signal::Stop { .. })) if life.is_multiple_of(2) => break,
            _ => {}
        }
    }
    Ok(())
}

struct Controller;

impl EventHandler<Session> for Controller {
    type State = ();

    async fn started(&self, cx: &EventContext, (): &mut (), name: Option<&str>) {
        let has_ended = LEDGER.with_borrow(|ledger| ledger.ended.contains(&cx.task));
        if name.is_none() && !has_ended {
            report(NAME_REPORTED, format!("{} has no name", cx.task));
        }
    }

    async fn event(&self, _: &EventContext, (): &mut (), (): ()) {}

    async fn ended(&self, cx: &EventContext, (): &mut (), _: Result<(), TaskError<AnyError>>) {
        sleep(SECOND / 2).await;
        LEDGER.with_borrow_mut(|ledger| ledger.ended.insert(cx.task.clone()));
    }
}

/// Registers the handlers of the workload. The cluster is strict, because a fork of its state may double a name.
pub(crate) fn serve(sim: Sim) -> Sim {
    sim.control(|builder, _| builder.strict_state().events::<Session>(Controller))
        .worker(|builder, _| builder.job::<Session>(task_fn(session)))
}

/// Uses the names until `end`, and checks that they are freed afterwards.
pub(crate) async fn run(cluster: &Cluster, seed: u64, controls: usize, workers: usize, end: Duration) {
    LEDGER.set(Ledger { history: Some(cluster.history().clone()), ..Ledger::default() });

    let mut round = 0;
    while cluster.elapsed() < end {
        cluster.sleep(SECOND / 2).await;
        round += 1;
        if round % 140 == 40 && cluster.elapsed() + OUTAGE < end {
            cluster.fault(outage(seed + round / 140, controls, workers), OUTAGE);
        }

        for control in (1..=controls).filter_map(|number| cluster.control(number)) {
            let node = control.id().to_string();
            cluster.run_on(&node, visit(control, round, cluster.number()));
        }
    }

    cluster.settle().await;
    cluster.sleep(Duration::from_secs(LIFE_MAX) + OUTAGE).await;
    let names = cluster.any_control().names::<Session>().await;
    let unended: Vec<_> =
        LEDGER.with_borrow(|ledger| ledger.started.difference(&ledger.ended).cloned().collect());
    if !names.as_ref().is_ok_and(Vec::is_empty) || !unended.is_empty() {
        report(NAMES_FREED, format!("the names are {names:?}, and these tasks have not ended: {unended:?}"));
    }
    if LEDGER.take().started.is_empty() {
        cluster.history().violated(NAMES_FREED, "no task has started".to_owned());
    }
}

/// Returns a fault that freezes a worker, or cuts it off together with one control node.
fn outage(number: u64, controls: usize, workers: usize) -> Fault {
    let turn = number as usize / 2;
    let worker = format!("worker-{}", 1 + turn % workers);
    if number.is_multiple_of(2) {
        return Fault::Pause { node: worker };
    }

    let from = vec![worker, format!("control-{}", 1 + turn % controls)];
    let controls = (1..=controls).map(|number| format!("control-{number}"));
    let workers = (1..=workers).map(|number| format!("worker-{number}"));
    let to = controls.chain(workers).filter(|node| !from.contains(node)).collect();
    Fault::Network { effect: Effect::Cut, from, to, both_ways: true }
}

/// Uses one name, at the same time as the other control nodes. Any call may fail because of a fault.
async fn visit(control: Control, round: u64, number: u64) {
    let name = control.named::<Session>(format!("session {}", round % NAMES));
    let _ = name.command(()).await;

    let Ok(task) = name.get_or_start(number * 37 % LIFE_MAX).await else { return };
    if number.is_multiple_of(50) {
        let _ = task.stop(3 * SECOND).await;
    } else {
        let _ = task.command(()).await;
    }
}
