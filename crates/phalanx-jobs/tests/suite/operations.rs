//! Tests the built-in operations: their encoding never changes, the largest reply fits a frame, and a
//! stopping worker reports its running tasks.

use std::fmt::Write as _;
use std::time::Duration;

use phalanx_base::{Boot, Generation, Labels, NodeStatus};
use phalanx_jobs::wire::{
    CallId, ClassId, INSTANCE_NAME_BYTES_MAX, Instance, JOB_NAME_BYTES_MAX, PAYLOAD_BYTES_MAX, TaskId, Verb,
};
use phalanx_jobs::{
    CLASS_NAME_BYTES_MAX, ENDED_TASKS_PAGE_MAX, EndSummary, EndedTask, LOG_LINE_BYTES_MAX, LOG_LINES_MAX,
    NodeInfo, Operation, OperationReply, REASON_TEXT_BYTES_MAX, Reason, STOPPING_NAMED_MAX, StopProgress,
    StoppingTask, TASKS_PAGE_MAX, TaskDetails, TaskEnd, TaskInfo, TaskState,
};

use crate::common::{World, class, node, start};

const SECOND: Duration = Duration::from_secs(1);

/// The frozen encodings in hexadecimal, one per line: first the operations, then the replies.
const RECORDED: &str = include_str!("../vectors/operations-1.txt");

fn task(node_name: &str, sequence: u64) -> TaskId {
    let caller = Boot { node: node(node_name), generation: Generation::from_u64(0x0190_1234_5678_9abc) };
    TaskId(CallId { caller, sequence })
}

fn labels() -> Labels {
    "core;rack=7".parse().expect("samples are well-formed")
}

fn operations() -> Vec<Operation> {
    vec![
        Operation::Info,
        Operation::Status,
        Operation::Tasks { after: None },
        Operation::Tasks { after: Some(task("control-1", 300)) },
        Operation::Labels,
        Operation::SetLabels(labels()),
        Operation::Ready,
        Operation::Standby,
        Operation::Stop { grace_ms: 5_000 },
        Operation::Stopping,
        Operation::Task { task: task("control-1", 300) },
        Operation::EndedTasks { after: None },
        Operation::EndedTasks { after: Some(task("control-1", 300)) },
    ]
}

fn replies() -> Vec<OperationReply> {
    let boot = Boot { node: node("w"), generation: Generation::from_u64(7) };
    let tasks = [
        (TaskState::Starting, None),
        (TaskState::Running, None),
        (TaskState::Stopping, Some(Instance::new("web", "0", 3).expect("samples are well-formed"))),
    ]
    .map(|(state, instance)| TaskInfo { task: task("control-1", 300), class: class(), instance, state });
    let named = vec![
        StoppingTask { task: task("control-1", 300), class: class(), ends_in_ms: None },
        StoppingTask { task: task("control-1", 301), class: class(), ends_in_ms: Some(5_000) },
    ];
    vec![
        OperationReply::Info(NodeInfo {
            boot,
            status: NodeStatus::Ready,
            tasks: 1,
            labels: labels(),
            classes: vec![class()],
            version: "0.1.0".to_owned(),
        }),
        OperationReply::Status(NodeStatus::Stopped),
        OperationReply::Tasks { tasks: tasks.to_vec(), more: true },
        OperationReply::Labels(labels()),
        OperationReply::Stopping(StopProgress { status: NodeStatus::Stopping, tasks: 3, told: 2, named }),
        OperationReply::Task(None),
        OperationReply::Task(Some(details())),
        OperationReply::EndedTasks { tasks: ended(), more: false },
    ]
}

fn details() -> TaskDetails {
    TaskDetails {
        task: task("control-1", 300),
        class: class(),
        instance: Some(Instance::new("web", "w7", 3).expect("samples are well-formed")),
        state: TaskState::Failed,
        running_ms: 60_000,
        ended_ms_ago: Some(300),
        end: Some(EndSummary::Aborted(Reason::Panicked("oh no".to_owned()))),
        log: vec!["listening".to_owned(), "falling".to_owned()],
    }
}

fn ended() -> Vec<EndedTask> {
    let ends = [
        EndSummary::Done,
        EndSummary::Failed,
        EndSummary::Stopped,
        EndSummary::Aborted(Reason::NotSupported),
        EndSummary::Lost,
        EndSummary::Killed,
    ];
    ends.into_iter()
        .map(|end| EndedTask {
            task: task("control-1", 300),
            class: class(),
            instance: None,
            ran_ms: 60_000,
            ended_ms_ago: 300,
            end,
        })
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// The operations and their replies must encode to exactly the recorded bytes. Changing any byte requires a
/// new version of the job class.
#[test]
fn operations_match_the_recorded_vectors() {
    let operations = operations().into_iter().map(|operation| postcard::to_vec(&operation));
    let replies = replies().into_iter().map(|reply| postcard::to_vec(&reply));
    let text: String = operations.chain(replies).map(|bytes| hex(&bytes.unwrap()) + "\n").collect();
    let recorded: String =
        RECORDED.lines().filter(|line| !line.starts_with('#')).map(|line| line.to_owned() + "\n").collect();
    assert_eq!(recorded, text, "the encoding of the operations has changed");
}

#[test]
fn recorded_vectors_decode_and_cover_every_variant() {
    let recorded: Vec<Vec<u8>> = RECORDED
        .lines()
        .filter(|line| !line.starts_with('#'))
        .map(|line| {
            let byte = |at: usize| {
                u8::from_str_radix(&line[at..at + 2], 16).expect("the vectors should be valid hexadecimal")
            };
            (0..line.len()).step_by(2).map(byte).collect()
        })
        .collect();
    let (requests, responses) = recorded.split_at(operations().len());
    let requests: Vec<Operation> =
        requests.iter().map(|bytes| postcard::from_bytes(bytes).unwrap()).collect();
    let responses: Vec<OperationReply> =
        responses.iter().map(|bytes| postcard::from_bytes(bytes).unwrap()).collect();
    assert_eq!((requests, responses), (operations(), replies()));
    assert!(postcard::from_bytes::<Operation>(&[11, 0, 0]).is_err());
    assert!(postcard::from_bytes::<OperationReply>(&[7, 0, 0, 0, 0]).is_err());
}

#[test]
fn largest_stop_progress_fits_a_reply() {
    let named = StoppingTask {
        task: task(&"n".repeat(64), u64::MAX),
        class: ClassId { name: "c".repeat(CLASS_NAME_BYTES_MAX).into(), version: u32::MAX },
        ends_in_ms: Some(u64::MAX),
    };
    let (status, tasks, signalled) = (NodeStatus::NotConnected, u32::MAX, u32::MAX);
    let named = vec![named; STOPPING_NAMED_MAX];
    let bytes = postcard::to_vec(&StopProgress { status, tasks, told: signalled, named }).unwrap();
    assert!(bytes.len() < PAYLOAD_BYTES_MAX / 64, "{}", bytes.len());
}

#[test]
fn largest_task_pages_and_details_fit_a_reply() {
    let id = task(&"n".repeat(64), u64::MAX);
    let class = ClassId { name: "c".repeat(CLASS_NAME_BYTES_MAX).into(), version: u32::MAX };
    let (job, name) = ("j".repeat(JOB_NAME_BYTES_MAX), "i".repeat(INSTANCE_NAME_BYTES_MAX));
    let instance = Some(Instance::new(job, name, u64::MAX).expect("the names should be within their limits"));
    let end = EndSummary::Aborted(Reason::Panicked("p".repeat(REASON_TEXT_BYTES_MAX)));
    let info = TaskInfo {
        task: id.clone(),
        class: class.clone(),
        instance: instance.clone(),
        state: TaskState::Running,
    };
    let ended = EndedTask {
        task: id.clone(),
        class: class.clone(),
        instance: instance.clone(),
        ran_ms: u64::MAX,
        ended_ms_ago: u64::MAX,
        end: end.clone(),
    };
    let details = TaskDetails {
        task: id,
        class,
        instance,
        state: TaskState::Failed,
        running_ms: u64::MAX,
        ended_ms_ago: Some(u64::MAX),
        end: Some(end),
        log: vec!["l".repeat(LOG_LINE_BYTES_MAX); LOG_LINES_MAX],
    };
    for reply in [
        OperationReply::Tasks { tasks: vec![info; TASKS_PAGE_MAX], more: true },
        OperationReply::EndedTasks { tasks: vec![ended; ENDED_TASKS_PAGE_MAX], more: true },
        OperationReply::Task(Some(details)),
    ] {
        let bytes = postcard::to_vec(&reply).unwrap().len();
        assert!(bytes < PAYLOAD_BYTES_MAX, "{bytes}");
    }
}

fn progress(world: &World) -> (NodeStatus, u32, u32, Vec<(TaskId, Option<u64>)>) {
    let StopProgress { status, tasks, told: signalled, named } = world.worker.core.stop_progress(world.now);
    assert!(named.iter().all(|task| task.class == class()));
    (status, tasks, signalled, named.into_iter().map(|named| (named.task, named.ends_in_ms)).collect())
}

#[test]
fn stopping_worker_reports_its_running_tasks_and_their_deadlines() {
    let mut world = World::attached();
    assert_eq!(progress(&world), (NodeStatus::Ready, 0, 0, vec![]));
    let tasks = [(); 3].map(|()| TaskId(world.call("a", start())));
    world.settle();
    world.call("a", Verb::Stop { task: tasks[1].clone(), grace_ms: 4_000 });
    world.settle();
    // The tasks that may run longest are listed first.
    let [first, second, third] = &tasks;
    let all = |ends: [(&TaskId, Option<u64>); 3]| ends.map(|(task, at)| (task.clone(), at)).to_vec();
    let expected = all([(first, None), (third, None), (second, Some(4_000))]);
    assert_eq!(progress(&world), (NodeStatus::Ready, 3, 1, expected));
    world.worker.core.handle_stop(world.now, world.now + 10 * SECOND);
    world.advance(SECOND);
    let expected = all([(first, Some(9_000)), (third, Some(9_000)), (second, Some(3_000))]);
    assert_eq!(progress(&world), (NodeStatus::Stopping, 3, 3, expected));
    world.end(third, TaskEnd::Stopped);
    world.advance(3 * SECOND);
    assert_eq!(progress(&world), (NodeStatus::Stopping, 1, 1, vec![(first.clone(), Some(6_000))]));
    world.advance(6 * SECOND);
    assert_eq!(progress(&world), (NodeStatus::Stopped, 0, 0, vec![]));
    assert_eq!(world.worker.aborted, [second.clone(), first.clone()]);
}

#[test]
fn tasks_beyond_the_list_limit_are_still_counted() {
    let mut world = World::attached();
    for _ in 0..=STOPPING_NAMED_MAX {
        world.call("a", start());
    }
    world.settle();
    world.worker.core.handle_stop(world.now, world.now + SECOND);
    let (status, tasks, signalled, named) = progress(&world);
    assert_eq!((status, tasks, signalled), (NodeStatus::Stopping, 17, 17));
    assert_eq!(named.len(), STOPPING_NAMED_MAX);
}
