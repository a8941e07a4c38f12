//! Data locality: a task of any class can start on a worker that stores a given object, and read that object
//! as a file.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{
    ClusterEvent, Copies, Count, DataPolicy, DataServer, JobEvent, JobSpec, Jobs, Preferences,
    ReplicaStoreConfig, Requirements, SetName, SystemWallClock, WallClock,
};
use tests::{CLUSTER_NAME, Cluster, first, within};

job_class! {
    /// A job class whose task returns its worker's name and the contents of its input object.
    struct Show = "show", version 1 { task: () => (String, Option<Vec<u8>>), error: AnyError }
}

job_class! {
    /// A job class for long-running jobs. Its task logs its input object and runs until it is stopped.
    struct Stay = "stay", version 1 { task: () => (), error: AnyError }
}

async fn show(cx: TaskContext<Show>, (): ()) -> Result<(String, Option<Vec<u8>>), AnyError> {
    let content = cx.data().map(std::fs::read).transpose()?;
    Ok((cx.worker().to_string(), content))
}

async fn stay(cx: TaskContext<Stay>, (): ()) -> Result<(), AnyError> {
    cx.log(std::fs::read_to_string(cx.data().ok_or("the task has no input object")?)?).await;
    while !matches!(cx.recv().await, Some(Signal::Stop { .. }) | None) {}
    Ok(())
}

/// Starts three workers with a replica store and two without, and creates the set `films`.
async fn fleet(directory: &std::path::Path) -> Cluster {
    let mut cluster = Cluster::start(&["athens", "sparta"], &[]).await;
    for name in ["ant", "bee", "cat", "dog", "eel"] {
        let mut builder = cluster.worker_builder(name).job::<Show>(task_fn(show)).job::<Stay>(task_fn(stay));
        if name < "dog" {
            let config = ReplicaStoreConfig { cluster: CLUSTER_NAME.to_owned(), bytes_max: 1 << 30 };
            let data = DataServer::open(directory.join(name), config, || SystemWallClock.unix_ms()).unwrap();
            builder = builder.job::<Copies>(data);
        }
        cluster.adopt_worker(builder.start().await.unwrap());
    }
    cluster.formed().await;
    let films = SetName::new("films").unwrap();
    cluster.control("athens").data_sets().create(&films, DataPolicy::new(2)).await.unwrap();
    cluster
}

fn near(object: &str) -> Requirements {
    Requirements::default().near(object).unwrap()
}

async fn submitted(control: &Control, object: &str) -> Result<(String, Option<Vec<u8>>), String> {
    let task = control.submit::<Show>((), &near(object), &Preferences::default()).await;
    let task = task.map_err(|error| error.to_string())?;
    task.output().await.map_err(|error| format!("{error:?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn task_of_any_class_reads_its_object() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = fleet(directory.path()).await;
    let (athens, sparta) = (cluster.control("athens"), cluster.control("sparta"));
    let refused = submitted(sparta, "films/a.mp4").await.unwrap_err();
    // The control nodes lack the job class, so only the five workers lack the object.
    let expected = ["5 lack the object films/a.mp4", "write it with `phalanx data put`"];
    assert!(expected.iter().all(|fragment| refused.contains(fragment)), "{refused}");

    let film = vec![7; 300_000];
    let films = athens.data("films").unwrap();
    films.put("a.mp4", film.clone()).await.unwrap();
    let holders: Vec<String> =
        films.whereabouts("a.mp4").await.unwrap().workers.iter().map(ToString::to_string).collect();
    for _ in 0..3 {
        let (worker, content) = submitted(sparta, "films/a.mp4").await.unwrap();
        assert!(holders.contains(&worker) && content.as_ref() == Some(&film), "{worker} of {holders:?}");
    }
    let (_, content) = athens.run::<Show>(()).requirements(near("films/a.mp4")).await.unwrap();
    assert!(content == Some(film.clone()));
    let mapped = athens.map::<Show>([(), (), ()]).requirements(near("films/a.mp4")).await.unwrap();
    assert!(
        mapped.iter().all(|(worker, content)| holders.contains(worker) && *content == Some(film.clone()))
    );
    let (_, content) = athens.run::<Show>(()).await.unwrap();
    assert_eq!(content, None, "a task without `near` should get no input");
    first("the pinned inputs are removed", async || {
        let left =
            |name: &str| std::fs::read_dir(directory.path().join(name).join("beside")).unwrap().count();
        (["ant", "bee", "cat"].map(left) == [0; 3]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_job_keeps_its_input_after_object_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = fleet(directory.path()).await;
    let athens = cluster.control("athens");
    let films = athens.data("films").unwrap();
    films.put("a.txt", "a film").await.unwrap();
    let spec = Jobs::spec::<Stay>("stay".parse().unwrap(), &(), Count::Exactly(2)).unwrap();
    athens.jobs().apply(JobSpec { requirements: near("films/a.txt"), ..spec }).await.unwrap();
    let running = async || -> Option<BTreeMap<String, String>> {
        let mut running = BTreeMap::new();
        for (worker, task) in
            athens.tasks().await.tasks.into_iter().filter(|(_, task)| task.instance.is_some())
        {
            let details = athens.worker(&worker).task_details(&task.task).await.ok()??;
            running.insert(task.task.to_string(), details.log.concat());
        }
        (running.len() == 2 && running.values().all(|log| log == "a film")).then_some(running)
    };
    let before = first("both tasks run and have read the object", &running).await;
    films.remove("a.txt").await.unwrap();
    // Apply a second job. Once it finds no eligible worker, the scheduler must have seen that the object was
    // removed.
    let late = Jobs::spec::<Stay>("late".parse().unwrap(), &(), Count::Exactly(1)).unwrap();
    // Only the job's supervisor emits the event, so subscribe on both control nodes.
    let (mut ours, mut theirs) = (athens.subscribe(), cluster.control("sparta").subscribe());
    athens.jobs().apply(JobSpec { requirements: near("films/a.txt"), ..late }).await.unwrap();
    let is_late = |event: &ClusterEvent| {
        matches!(event, ClusterEvent::Job(JobEvent::Waiting { job, reason, .. })
            if job.as_str() == "late" && reason.contains("5 lack the object films/a.txt"))
    };
    within(Duration::from_secs(30), "the second job waits for a worker", async {
        loop {
            let event = tokio::select! {
                event = ours.next() => event,
                event = theirs.next() => event,
            };
            if event.is_some_and(|event| is_late(&event)) {
                return;
            }
        }
    })
    .await;
    assert_eq!(running().await, Some(before), "running tasks should keep their input");
    within(Duration::from_secs(30), "the job is removed", athens.jobs().remove(&"stay".parse().unwrap()))
        .await
        .unwrap();
}
