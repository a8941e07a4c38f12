//! The life of a name, and what a task's controller learns.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use phalanx::prelude::*;
use phalanx::{Named, NamedError, ReadStateError, Reason, Requirements, TaskError, TaskHandle};
use phalanx_sim::{self as sim, Blackout, Cluster, Effect, Fault, Sim};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// The time in which the name of an unreachable task is freed.
const FREED_WITHIN: Duration = Duration::from_secs(55);

job_class! {
    /// A task's input is the number of seconds that it needs to stop. A command sends an event, keeps the task busy for a
    /// number of seconds, and returns the fencing token.
    struct Room = "room", version 1 { task: u32 => (), command: u32 => u64, event: (), error: String }
}

job_class! { struct NextRoom = "room", version 2 { task: () => (), command: () => () } }

/// The input that a task refuses.
const REFUSED: u32 = u32::MAX;

async fn room(cx: TaskContext<Room>, linger: u32) -> Result<(), String> {
    if linger == REFUSED {
        return Err("refused".to_owned());
    }
    while let Some(signal) = cx.recv().await {
        match signal {
            Signal::Command(busy, reply) => {
                cx.send_event(()).await?;
                reply.send(cx.fencing_token().ok_or_else(|| "no token".to_owned())).await;
                sleep(busy * SECOND).await;
            }
            Signal::Status(_) => {}
            Signal::Stop { .. } => break,
        }
    }
    sleep(linger * SECOND).await;
    Ok(())
}

/// A controller that logs its calls. Its state is the task's name and the number of events.
#[derive(Clone, Default)]
struct Controller {
    /// Whether `started` sends its task a command.
    greets: bool,
    log: Arc<Mutex<Vec<String>>>,
}

impl Controller {
    fn note(&self, call: String) {
        self.log.lock().unwrap().push(call);
    }

    fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.log.lock().unwrap())
    }

    fn cluster(&self) -> Sim {
        let controller = self.clone();
        sim::cluster()
            .controls(3)
            .workers(2)
            .seeds(1)
            .control(move |builder, _| builder.strict_state().events::<Room>(controller.clone()))
            .worker(|builder, _| builder.job::<Room>(task_fn(room)))
    }

    /// Returns a cluster with one control node, whose state cannot be strict.
    fn single_control(&self) -> Sim {
        let controller = self.clone();
        self.cluster().controls(1).control(move |builder, _| builder.events::<Room>(controller.clone()))
    }
}

impl EventHandler<Room> for Controller {
    type State = (String, u32);

    async fn started(&self, cx: &EventContext, state: &mut Self::State, name: Option<&str>) {
        state.0 = name.unwrap_or("unnamed").to_owned();
        self.note(format!("started {}", state.0));
        if self.greets {
            cx.task::<Room>().unwrap().command(0).await.unwrap();
        }
    }

    async fn event(&self, _: &EventContext, state: &mut Self::State, (): ()) {
        state.1 += 1;
    }

    async fn disconnected(&self, _: &EventContext, _: &Self::State) {
        self.note("disconnected".to_owned());
    }

    async fn resumed(&self, _: &EventContext, _: &Self::State) {
        self.note("resumed".to_owned());
    }

    async fn state_lost(&self, _: &EventContext, _: &mut Self::State) {
        self.note("state lost".to_owned());
    }

    async fn ended(&self, _: &EventContext, state: &mut Self::State, end: Result<(), TaskError<String>>) {
        sleep(SECOND).await;
        self.note(format!("ended {} after {}: {end:?}", state.0, state.1));
    }
}

fn controls(cluster: &Cluster) -> Vec<Control> {
    (1..=3).filter_map(|number| cluster.control(number)).collect()
}

fn lobby(control: &Control) -> Named<Room> {
    control.named("lobby")
}

/// The room "lobby", and the nodes around it.
struct Lobby {
    task: TaskHandle<Room>,
    token: u64,
    worker: String,
    owner: String,
    /// A control node other than the owner.
    control: Control,
}

/// Opens the lobby, and lets its controller handle one event.
async fn open(cluster: &Cluster, linger: u32) -> Lobby {
    cluster.formed().await;
    let worker = lobby(&cluster.any_control()).get_or_start(linger).await.unwrap().worker().clone();

    let mut workers = (1..=2).filter_map(|number| cluster.worker(number));
    let owner = workers.find(|it| *it.id() == worker).unwrap().owner().unwrap();
    let control = controls(cluster).into_iter().find(|control| *control.id() != owner).unwrap();

    let task = lobby(&control).get().await.unwrap().unwrap();
    let token = task.command(0).await.unwrap();
    task.state::<Controller>().await.unwrap();
    Lobby { task, token, worker: worker.to_string(), owner: owner.to_string(), control }
}

async fn names(control: &Control) -> Vec<String> {
    control.names::<Room>().await.unwrap()
}

/// Returns the ends that the controller has had, in the order of their names.
fn ends(controller: &Controller) -> Vec<String> {
    let mut log = controller.take_log();
    log.retain(|call| call.starts_with("ended"));
    log.sort();
    log
}

fn crash(node: &str) -> Fault {
    Fault::Crash { node: node.to_owned(), silent: true, wipe: false }
}

/// Returns a partition between `nodes` and all others.
fn isolate(nodes: &[&str]) -> Fault {
    let all = ["control-1", "control-2", "control-3", "worker-1", "worker-2"].map(str::to_owned);
    let (from, to) = all.into_iter().partition(|node| nodes.contains(&node.as_str()));
    Fault::Network { effect: Effect::Cut, from, to, both_ways: true }
}

fn cut(from: &[&str], to: &[&str]) -> Fault {
    let [from, to] = [from, to].map(|nodes| nodes.iter().map(ToString::to_string).collect());
    Fault::Network { effect: Effect::Cut, from, to, both_ways: true }
}

fn peers_of(control: &str) -> Vec<&'static str> {
    ["control-1", "control-2", "control-3"].into_iter().filter(|node| *node != control).collect()
}

/// Returns a partition between a control node and the other two, which no worker notices.
fn cut_from_peers(control: &str) -> Fault {
    cut(&[control], &peers_of(control))
}

#[test]
fn concurrent_callers_get_one_task_whose_end_frees_the_name() {
    let controller = Controller { greets: true, ..Controller::default() };
    controller.cluster().run(async |cluster| {
        cluster.formed().await;
        let controls = controls(&cluster);
        assert!(matches!(lobby(&controls[0]).command(0).await, Err(NamedError::NotRunning)));

        let callers = controls.iter().cycle().take(30);
        let tasks =
            join_all(callers.map(async |control| lobby(control).get_or_start(0).await.unwrap())).await;
        assert!(tasks.iter().all(|task| task.id() == tasks[0].id()));

        cluster.sleep(100 * SECOND).await;
        for (control, events) in controls.iter().zip(2..) {
            lobby(control).command(0).await.unwrap();
            assert_eq!(tasks[0].state::<Controller>().await, Ok(("lobby".to_owned(), events)));
            assert_eq!(names(control).await, ["lobby"]);
        }

        tasks[0].stop(SECOND).await.unwrap();
        cluster.sleep(2 * SECOND).await;
        assert_eq!(names(&controls[0]).await, [""; 0]);
        assert!(lobby(&controls[1]).get().await.unwrap().is_none());
        assert_eq!(tasks[0].state::<Controller>().await, Err(ReadStateError::Ended));
    });
    assert_eq!(controller.take_log(), ["started lobby", "ended lobby after 4: Ok(())"]);
}

#[test]
fn caller_who_arrives_while_the_task_is_ending_gets_a_new_one() {
    Controller::default().cluster().run(async |cluster| {
        let Lobby { task, token, control, .. } = open(&cluster, 5).await;
        task.stop(10 * SECOND).await.unwrap();

        let name = lobby(&control);
        let (late, next) = tokio::join!(task.command(0), name.get_or_start(0));
        assert_eq!(late, Err(CallError::NotExecuted(Reason::TaskEnded)));
        assert_ne!(next.unwrap().id(), task.id());

        cluster.sleep(10 * SECOND).await;
        assert!(name.command(0).await.unwrap() > token, "the old task's end leaves the new one its name");
    });
}

#[test]
fn failed_start_reaches_every_caller_and_leaves_the_name_free() {
    Controller::default().cluster().run(async |cluster| {
        cluster.formed().await;
        let controls = controls(&cluster);
        let callers = || controls.iter().cycle().take(6);

        // The workers refuse the start, because each already has a task.
        for worker in ["worker-1", "worker-2"] {
            controls[0].worker(NodeId::new(worker).unwrap()).start::<Room>(0).await.unwrap();
        }
        let alone = Requirements { tasks_max: Some(1), ..Requirements::default() };
        let start = async |control| lobby(control).requirements(alone.clone()).get_or_start(0).await;
        for result in join_all(callers().map(start)).await {
            let error = result.unwrap_err();
            let is_refusal =
                matches!(error, NamedError::Call(CallError::NotExecuted(_)) | NamedError::NeverPlaceable(_));
            assert!(is_refusal, "{error}");
        }
        assert_eq!(names(&controls[0]).await, [""; 0]);

        let start = async |control| lobby(control).get_or_start(REFUSED).await.unwrap().output().await;
        for end in join_all(callers().map(start)).await {
            assert_eq!(end, Err(TaskError::Failed("refused".to_owned())));
        }
        cluster.sleep(2 * SECOND).await;
        assert_eq!(names(&controls[0]).await, [""; 0]);
    });
}

#[test]
fn frozen_task_takes_no_further_command_and_its_name_moves_on() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { task, token, worker, control, .. } = open(&cluster, 0).await;

        // The second command is in the task's queue when its machine freezes.
        task.command(3).await.unwrap();
        let queued = task.clone();
        cluster.run_on(control.id().as_str(), async move { drop(queued.command(0).await) });
        cluster.sleep(SECOND).await;
        cluster.fault(Fault::Pause { node: worker }, FREED_WITHIN + 5 * SECOND);

        assert!(matches!(lobby(&control).get_or_start(0).await, Err(NamedError::Unreachable { .. })));
        while !names(&control).await.is_empty() {
            cluster.sleep(SECOND).await;
        }
        assert_ne!(lobby(&control).get_or_start(0).await.unwrap().worker(), task.worker());

        cluster.sleep(FREED_WITHIN).await;
        assert!(lobby(&control).command(0).await.unwrap() > token);
        assert!(matches!(task.command(0).await, Err(CallError::NotExecuted(_))));
    });

    let mut log = controller.take_log();
    log.sort();
    assert_eq!(log, ["disconnected", "ended lobby after 2: Err(Lost)", "started lobby", "started lobby"]);
}

#[test]
fn name_is_freed_without_a_caller_if_the_owner_dies_at_the_end() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { task, owner, control, .. } = open(&cluster, 0).await;
        task.stop(SECOND).await.unwrap();
        cluster.sleep(SECOND / 2).await;

        cluster.during(crash(&owner), 30 * SECOND).await;
        assert_eq!(names(&control).await, [""; 0]);
    });
    assert_eq!(controller.take_log(), ["started lobby", "resumed", "ended lobby after 1: Ok(())"]);
}

#[test]
fn name_of_a_caller_that_dies_before_the_start_is_freed() {
    Controller::default().cluster().run(async |cluster| {
        let leader = open(&cluster, 0).await.control.state().status().await.leader.unwrap();
        let caller = controls(&cluster).into_iter().find(|control| *control.id() != leader).unwrap();
        let leader = controls(&cluster).into_iter().find(|control| *control.id() == leader).unwrap();

        // The leader's replies are delayed, so that the caller dies before it learns that it has the name.
        let from = vec![leader.id().to_string()];
        let to = vec![caller.id().to_string()];
        let effect = Effect::Delay { by: SECOND / 5, jitter: Duration::ZERO };
        cluster.fault(Fault::Network { effect, from, to, both_ways: false }, 10 * SECOND);

        let name = caller.named::<Room>("orphan");
        cluster.run_on(caller.id().as_str(), async move { drop(name.get_or_start(0).await) });
        while names(&leader).await.len() < 2 {
            cluster.sleep(SECOND / 100).await;
        }
        cluster.fault(crash(caller.id().as_str()), 60 * SECOND);

        cluster.sleep(10 * SECOND).await;
        assert_eq!(names(&leader).await, ["lobby", "orphan"]);
        cluster.sleep(30 * SECOND).await;
        assert_eq!(names(&leader).await, ["lobby"]);
    });
}

#[test]
fn task_that_is_lost_with_its_owner_ends_at_another_node() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { worker, owner, control, .. } = open(&cluster, 0).await;
        controller.take_log();

        cluster.fault(crash(&worker), 2 * FREED_WITHIN);
        cluster.during(crash(&owner), 2 * FREED_WITHIN).await;
        assert_eq!(names(&control).await, [""; 0]);
    });
    assert_eq!(controller.take_log(), ["started lobby", "state lost", "ended lobby after 0: Err(Lost)"]);
}

#[test]
fn restart_of_the_worker_frees_the_name_at_once() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { worker, control, .. } = open(&cluster, 0).await;
        cluster.during(Fault::Crash { node: worker, silent: false, wipe: false }, SECOND).await;
        cluster.sleep(10 * SECOND).await;
        assert_eq!(names(&control).await, [""; 0]);
    });

    let mut log = controller.take_log();
    log.retain(|call| call.starts_with("ended"));
    assert_eq!(log, ["ended lobby after 1: Err(Lost)"]);
}

#[test]
fn worker_leaves_an_owner_that_is_cut_off_and_stays_with_the_majority() {
    // The names decide between rival claims, and the standbys' order decides whom the worker dials first.
    for number in 0..6 {
        Controller::default().cluster().workers(6).run(async |cluster| {
            cluster.formed().await;
            let name = format!("room-{number}");
            let task = cluster.any_control().named::<Room>(&name).get_or_start(0).await.unwrap();
            let worker = (1..=6).filter_map(|it| cluster.worker(it)).find(|it| it.id() == task.worker());
            let worker = worker.unwrap();
            let first_owner = worker.owner().unwrap();

            cluster.fault(cut_from_peers(first_owner.as_str()), 2 * FREED_WITHIN);
            cluster.sleep(20 * SECOND).await;
            let owner = worker.owner().unwrap();
            assert_ne!(owner, first_owner);

            let control = controls(&cluster).into_iter().find(|control| *control.id() == owner).unwrap();
            for _ in 0..FREED_WITHIN.as_secs() {
                control.named::<Room>(&name).command(0).await.unwrap();
                cluster.sleep(SECOND).await;
                assert_eq!(worker.owner().as_ref(), Some(&owner));
            }
        });
    }
}

#[test]
fn worker_of_a_cut_off_owner_finds_the_only_standby_that_it_can_reach() {
    for unreachable in 0..2 {
        Controller::default().cluster().run(async |cluster| {
            let Lobby { task, worker, owner, control, .. } = open(&cluster, 0).await;
            cluster.fault(cut(&[&worker], &[peers_of(&owner)[unreachable]]), 2 * FREED_WITHIN);
            cluster.fault(cut_from_peers(&owner), 2 * FREED_WITHIN);

            cluster.sleep(FREED_WITHIN).await;
            assert_eq!(lobby(&control).get_or_start(0).await.unwrap().id(), task.id());
        });
    }
}

#[test]
fn isolated_standby_does_not_take_the_worker_of_a_cut_off_owner() {
    for standby in 0..4 {
        Controller::default().cluster().controls(5).run(async |cluster| {
            let Lobby { task, owner, .. } = open(&cluster, 0).await;
            let mut others = vec!["control-1", "control-2", "control-3", "control-4", "control-5"];
            others.retain(|node| *node != owner);
            cluster.fault(cut(&[&owner], &others), 40 * SECOND);

            let isolated = others.remove(standby);
            cluster.during(cut(&[isolated], &others), 40 * SECOND).await;
            task.command(0).await.unwrap();
        });
    }
}

#[test]
fn worker_finds_the_quorum_in_an_even_split() {
    Controller::default().cluster().controls(4).run(async |cluster| {
        let Lobby { task, owner, control, .. } = open(&cluster, 0).await;
        let status = control.state().status().await;
        let nodes = |is_voter| {
            let others = status.members.iter().filter(|member| member.node.as_str() != owner);
            others.filter(|member| member.is_voter == is_voter).map(|member| member.node.as_str()).collect()
        };
        let mut voters: Vec<&str> = nodes(true);
        let mut with_owner: Vec<&str> = nodes(false);
        with_owner.extend(voters.drain(2..));
        with_owner.push(&owner);

        cluster.during(cut(&with_owner, &voters), FREED_WITHIN).await;
        task.command(0).await.unwrap();
    });
}

#[test]
fn end_at_an_owner_that_is_cut_off_frees_the_name_and_is_not_repeated() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { task, owner, control, .. } = open(&cluster, 2).await;
        drop(tokio::spawn(async move { task.stop(10 * SECOND).await }));
        cluster.sleep(SECOND).await;
        cluster.fault(cut_from_peers(&owner), 2 * FREED_WITHIN);

        cluster.sleep(25 * SECOND).await;
        assert_eq!(names(&control).await, [""; 0]);
        cluster.sleep(FREED_WITHIN).await;
    });
    assert_eq!(ends(&controller), ["ended lobby after 1: Ok(())"]);
}

#[test]
fn owner_whose_disk_has_failed_records_the_ends_that_it_handles() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { worker, owner, control, .. } = open(&cluster, 0).await;
        cluster.fault(Fault::DiskFailure { node: owner }, 2 * FREED_WITHIN);
        cluster.sleep(3 * SECOND).await;

        // The owner's replica lacks these names.
        for number in 0..6 {
            control.named::<Room>(format!("room-{number}")).get_or_start(0).await.unwrap();
        }
        cluster.during(Fault::Crash { node: worker, silent: false, wipe: false }, SECOND).await;
        cluster.sleep(FREED_WITHIN).await;

        let ends = ends(&controller);
        assert!(ends.len() > 1 && ends.is_sorted_by(|one, next| one < next), "{ends:?}");
        assert_eq!(names(&control).await.len() + ends.len(), 7, "{ends:?}");
    });
}

#[test]
fn task_keeps_its_name_and_its_state_while_nodes_leave_join_and_are_cut_off() {
    /// Returns a fault, and its length in seconds.
    type Outage = fn(&Lobby) -> (Fault, u32);

    let faults: [Outage; 6] = [
        |lobby| (Fault::Leave { node: lobby.owner.clone() }, 60),
        |lobby| (crash(&lobby.owner), 60),
        |lobby| (isolate(&[&lobby.owner]), 60),
        |lobby| (cut_from_peers(&lobby.owner), 70),
        |lobby| (isolate(&[&lobby.worker]), 16),
        |lobby| (Fault::Leave { node: format!("worker-{}", 1 + u8::from(lobby.worker == "worker-1")) }, 10),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let controller = Controller::default();
        controller.cluster().run(async |cluster| {
            let room = open(&cluster, 0).await;
            let (fault, seconds) = fault(&room);
            cluster.during(fault, seconds * SECOND).await;
            cluster.sleep(FREED_WITHIN).await;

            for control in controls(&cluster) {
                assert_eq!(lobby(&control).get_or_start(0).await.unwrap().id(), room.task.id());
            }
            assert_eq!(room.task.state::<Controller>().await, Ok(("lobby".to_owned(), 1)));
        });

        let last = if number < 5 { "resumed" } else { "started lobby" };
        assert_eq!(controller.take_log().last().unwrap(), last, "fault {number}");
    }
}

#[test]
fn without_a_quorum_no_name_starts_and_a_task_answers_until_its_lease_ends() {
    Controller::default().cluster().run(async |cluster| {
        let Lobby { task, token, worker, owner, .. } = open(&cluster, 0).await;
        let control = controls(&cluster).into_iter().find(|control| control.id().as_str() == owner).unwrap();
        cluster.fault(isolate(&[&owner, &worker]), 2 * FREED_WITHIN);

        cluster.sleep(15 * SECOND).await;
        assert_eq!(lobby(&control).command(0).await.unwrap(), token);
        assert_eq!(lobby(&control).get_or_start(0).await.unwrap().id(), task.id());
        assert!(matches!(control.named::<Room>("other").get().await, Err(NamedError::State(_))));
        assert!(control.named::<Room>("other").get_or_start(0).await.is_err());

        cluster.sleep(20 * SECOND).await;
        assert!(lobby(&control).command(0).await.is_err());
    });
}

#[test]
fn invalid_names_and_other_versions_get_typed_errors() {
    Controller::default().cluster().run(async |cluster| {
        let Lobby { control, .. } = open(&cluster, 0).await;
        for name in ["", "a\0b", "a\nb", &"ä".repeat(129)] {
            let name = control.named::<Room>(name);
            assert!(matches!(name.get_or_start(0).await, Err(NamedError::InvalidName)));
            assert!(matches!(name.command(0).await, Err(NamedError::InvalidName)));
        }

        let next = control.named::<NextRoom>("lobby");
        assert!(matches!(next.get_or_start(()).await, Err(NamedError::OtherVersion { ours: 2, theirs: 1 })));
        assert!(matches!(next.command(()).await, Err(NamedError::OtherVersion { .. })));

        let odd = [" a/b ".to_owned(), "lobby".to_owned(), "lobby 2".to_owned(), "ä".repeat(128)];
        for name in &odd {
            control.named::<Room>(name.as_str()).get_or_start(0).await.unwrap();
        }
        assert_eq!(names(&control).await, odd);
    });
}

#[test]
fn graceful_restart_of_a_cluster_with_one_control_node_ends_each_task_once() {
    for linger in [0, 5] {
        let controller = Controller::default();
        controller.single_control().run(async |cluster| {
            cluster.formed().await;
            for number in 0..10 {
                cluster.any_control().named::<Room>(number.to_string()).get_or_start(linger).await.unwrap();
            }
            cluster.sleep(5 * SECOND).await;

            cluster.blackout(Blackout::Leave, 5 * SECOND).await;
            cluster.sleep(40 * SECOND).await;
        });
        assert_eq!(
            ends(&controller),
            Vec::from_iter((0..10).map(|name| format!("ended {name} after 0: Ok(())")))
        );
    }
}

#[test]
fn end_that_arrives_while_the_last_control_node_leaves_is_handled_once() {
    // The node waits one second for its workers, and then needs some milliseconds to leave.
    for delay in (990..1030).step_by(4).map(Duration::from_millis) {
        let controller = Controller::default();
        controller.single_control().run(async |cluster| {
            cluster.formed().await;
            let worker = lobby(&cluster.any_control()).get_or_start(0).await.unwrap().worker().to_string();
            cluster.sleep(5 * SECOND).await;

            cluster.fault(Fault::Leave { node: "control-1".to_owned() }, 20 * SECOND);
            cluster.sleep(delay).await;
            cluster.fault(Fault::Leave { node: worker }, 20 * SECOND);
            cluster.sleep(FREED_WITHIN + 20 * SECOND).await;
        });
        assert_eq!(ends(&controller).len(), 1, "after {delay:?}");
    }
}

#[test]
fn frozen_owner_does_not_report_a_disconnection_after_the_end() {
    let controller = Controller::default();
    controller.cluster().run(async |cluster| {
        let Lobby { task, owner, .. } = open(&cluster, 0).await;
        cluster.fault(Fault::Pause { node: owner }, 30 * SECOND);
        cluster.sleep(20 * SECOND).await;
        task.stop(SECOND).await.unwrap();
    });
    assert_eq!(controller.take_log(), ["started lobby", "resumed", "ended lobby after 1: Ok(())"]);
}

#[test]
fn state_of_a_handler_that_is_not_registered_is_not_stored() {
    let sim = Controller::default().cluster().control(|builder, _| builder);
    sim.run(async |cluster| {
        cluster.formed().await;
        let task = lobby(&cluster.any_control()).get_or_start(0).await.unwrap();
        assert_eq!(task.state::<Controller>().await, Err(ReadStateError::NotStored));

        task.stop(SECOND).await.unwrap();
        cluster.sleep(SECOND).await;
        assert_eq!(names(&cluster.any_control()).await, [""; 0]);
    });
}
