//! A worker never runs more than its resources and a job's `tasks-max` allow, whichever node starts the tasks.

use futures_util::future::join_all;
use phalanx::{
    CallError, Control, Count, JobSpec, Jobs, Preferences, Requirements, Resources, RunError, SubmitError,
    TaskContext, job_class, task_fn,
};
use tests::{Cluster, Probe, Work, until};

job_class! { struct Devices = "devices", version 1 { task: () => Vec<(String, String)> } }

/// Starts workers that have two cores, one licence and the GPUs `a` and `b`.
async fn cluster(controls: &[&str], workers: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(controls, &[]).await;
    for name in workers {
        let devices = task_fn(async |cx: TaskContext<Devices>, ()| Ok(cx.device_variables().to_vec()));
        let builder = cluster.worker_builder(name).labels("crew".parse().unwrap()).job::<Devices>(devices);
        let builder = builder.resources(Resources::new().cores(2.0).with("licence", 1.0));
        cluster.adopt_worker(builder.devices("gpu", ["a", "b"]).start().await.unwrap());
    }
    cluster.formed().await;
    cluster
}

fn needing(needs: &str) -> Requirements {
    let crew = Requirements { selector: "crew".parse().unwrap(), ..Requirements::default() };
    crew.needs(&needs.parse().unwrap()).unwrap()
}

fn job(name: &str, count: u32, requirements: Requirements) -> JobSpec {
    let spec = Jobs::spec::<Probe>(name.parse().unwrap(), &Work::Listen, Count::Exactly(count)).unwrap();
    JobSpec { requirements, ..spec }
}

/// Returns the worker of each running task, sorted.
async fn running(control: &Control) -> Vec<String> {
    control.tasks().await.tasks.iter().map(|(worker, _)| worker.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_callers_never_overbook_a_worker() {
    let cluster = cluster(&["res-c1", "res-c2"], &["res-w1", "res-w2"]).await;
    let (needs, preferences) = (needing("cores=0.75"), Preferences::default());
    let controls: Vec<&Control> = cluster.controls().collect();
    let submit = |number: usize| controls[number % 2].submit::<Probe>(Work::Listen, &needs, &preferences);
    let (started, refused): (Vec<_>, Vec<_>) =
        join_all((0..7).map(submit)).await.into_iter().partition(Result::is_ok);
    assert_eq!(running(controls[0]).await, ["res-w1", "res-w1", "res-w2", "res-w2"]);
    for error in refused.into_iter().filter_map(Result::err) {
        let is_full = matches!(&error, SubmitError::Call { error: CallError::NotExecuted(reason), .. } if reason.is_no_capacity());
        assert!(is_full, "{error}");
    }
    let worker = cluster.through("res-c1", "res-w1");
    let usage = worker.resources().await.unwrap().unwrap();
    assert_eq!((usage.used.get("cores"), usage.total.get("cores")), (Some(1.5), Some(2.0)));

    let waiting =
        tokio::spawn(controls[0].run::<Probe>(Work::Count(0)).requirements(needing("cores=2")).into_future());
    for task in started.into_iter().flatten().filter(|task| task.worker() == worker.id()) {
        worker.kill_task(task.id()).await.unwrap();
    }
    waiting.await.unwrap().unwrap();
    assert_eq!(worker.resources().await.unwrap().unwrap().used.get("cores"), Some(0.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_get_their_devices_and_impossible_needs_fail_at_once() {
    let cluster = cluster(&["gpu-c1"], &["gpu-w1"]).await;
    let control = cluster.control("gpu-c1");
    let preferences = Preferences::default();
    let _half = control.submit::<Probe>(Work::Listen, &needing("gpu=0.5"), &preferences).await.unwrap();
    for variables in control.map::<Devices>([(); 9]).requirements(needing("gpu=1,licence=1")).await.unwrap() {
        let expected = ["CUDA_VISIBLE_DEVICES", "PHALANX_RESOURCE_GPU"].map(|name| (name.into(), "b".into()));
        assert_eq!(variables, expected);
    }
    assert_eq!(control.run::<Devices>(()).await.unwrap(), []);
    let error = control.run::<Devices>(()).requirements(needing("cores=48")).await.unwrap_err();
    assert!(
        matches!(&error, RunError::NoWorker(_)) && error.to_string().contains("1 has less than cores=48"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_waits_for_resources_and_says_why() {
    let cluster = cluster(&["wait-c1"], &["wait-w1", "wait-w2"]).await;
    let control = cluster.control("wait-c1");
    let name = control.jobs().apply(job("licensed", 3, needing("licence=1"))).await.unwrap().name;
    until("the third instance says why it waits", async || {
        let job = control.jobs().job(&name).await;
        let reason = Some("waiting for a worker with licence=1 free");
        job.is_some_and(|job| {
            job.running() == 2 && job.instances.iter().any(|record| record.waits_for() == reason)
        })
    })
    .await;
    assert_eq!(running(control).await, ["wait-w1", "wait-w2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_max_holds_across_supervisors() {
    let cluster = cluster(&["max-c1", "max-c2", "max-c3"], &["max-w1"]).await;
    let (control, requirements) =
        (cluster.control("max-c1"), Requirements { tasks_max: Some(1), ..needing("") });
    let jobs = control.jobs();
    let specs = (0..6).map(|number| jobs.apply(job(&format!("alone-{number}"), 1, requirements.clone())));
    let names: Vec<_> = join_all(specs).await.into_iter().map(|spec| spec.unwrap().name).collect();
    until("one job runs, and another was refused by the worker", async || {
        let found: Vec<_> =
            join_all(names.iter().map(|name| jobs.job(name))).await.into_iter().flatten().collect();
        let mut records = found.iter().flat_map(|job| &job.instances);
        let tasks = running(control).await.len();
        assert!(tasks <= 1, "{tasks} tasks run");
        tasks == 1 && records.any(|record| record.state == phalanx::InstanceState::Pending)
    })
    .await;
}
