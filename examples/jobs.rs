//! A job that keeps three tasks running through node failures. A worker is killed, then the control node that
//! supervises the job stops and a second worker is killed. Finally, the job is scaled up and gets a rolling
//! update.
//!
//! ```text
//! cargo run -p examples --bin jobs
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{Config, Count, JobName, JobSpec, Jobs, LostPolicy, Requirements, UpdatePolicy};

job_class! {
    /// A job class whose task keeps a kiosk open until it is stopped.
    struct Kiosk = "kiosk", version 1 { task: String => () }
}

/// The task handler, which runs on the worker.
async fn keep_open(cx: TaskContext<Kiosk>, product: String) -> Result<(), Nothing> {
    cx.log(format!("sells {product}")).await;
    loop {
        match cx.recv().await {
            Some(Signal::Stop { .. }) | None => return Ok(()),
            Some(_) => {}
        }
    }
}

/// How long to wait for each step.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `count` tasks of the job are running, then prints the heading `step` and each task's worker.
async fn wait_for_tasks(
    control: &Control,
    name: &JobName,
    count: usize,
    step: &str,
) -> Result<(), Box<dyn Error>> {
    let running = async {
        loop {
            let mut at: BTreeMap<String, String> = BTreeMap::new();
            for (worker, task) in control.tasks().await.tasks {
                if let Some(instance) = task.instance.filter(|instance| instance.job() == name.as_str()) {
                    at.insert(instance.to_string(), worker.to_string());
                }
            }
            let known = control.jobs().job(name).await.map_or(0, |job| job.running());
            if at.len() == count && known == count {
                return at;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let at = tokio::time::timeout(TIMEOUT, running)
        .await
        .map_err(|_| format!("timed out waiting until {step}"))?;
    println!("{step}:");
    at.iter().for_each(|(instance, worker)| println!("    {instance} on {worker}"));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let secret = Secret::random();
    let mut controls = Vec::<Control>::new();
    for name in ["athens", "sparta", "thebes"] {
        let peers: Vec<_> = controls.iter().map(Control::local_addr).collect();
        let builder =
            Control::builder("market", &secret).id(name).listen("127.0.0.1:0").config(Config::local());
        controls.push(builder.peers(peers).start().await?);
    }
    let addresses: Vec<_> = controls.iter().map(Control::local_addr).collect();
    let mut workers = Vec::new();
    for name in ["ant", "bee", "cat"] {
        let builder = Worker::builder("market", secret.worker_credential()).id(name).listen("127.0.0.1:0");
        let builder =
            builder.config(Config::local()).labels("stall".parse()?).job::<Kiosk>(task_fn(keep_open));
        let worker = builder.peers(&addresses).start().await?;
        worker.wait_ready().await?;
        workers.push(worker);
    }

    let name: JobName = "market/kiosk".parse()?;
    let spec = JobSpec {
        requirements: Requirements { selector: "stall".parse()?, ..Requirements::default() },
        on_lost: LostPolicy::Replace { lost_after: Duration::from_secs(1) },
        update: UpdatePolicy { healthy_after: Duration::from_millis(300), ..UpdatePolicy::default() },
        ..Jobs::spec::<Kiosk>(name.clone(), &"newspapers".to_owned(), Count::Exactly(3))?
    };
    controls[0].jobs().apply(spec.clone()).await?;
    wait_for_tasks(&controls[2], &name, 3, "three kiosks are open").await?;

    drop(workers.remove(0));
    wait_for_tasks(&controls[2], &name, 3, "ant is killed, and its kiosk has moved").await?;

    controls.remove(0).shutdown().await;
    drop(workers.remove(0));
    wait_for_tasks(&controls[1], &name, 3, "athens has stopped, bee is killed, and all kiosks are on cat")
        .await?;

    controls[0].jobs().change(&name, |job| job.count = Count::Exactly(5)).await?;
    wait_for_tasks(&controls[1], &name, 5, "the job is scaled to five kiosks").await?;

    let spec = JobSpec { count: Count::Exactly(5), body: postcard::to_vec("flowers")?.into(), ..spec };
    let applied = controls[1].jobs().apply(spec).await?;
    let replaced = async {
        loop {
            let job = controls[0].jobs().job(&name).await;
            let is_new = |job: &phalanx::Job| {
                job.running() == 5 && job.instances.iter().all(|one| one.task_version == applied.task_version)
            };
            if job.as_ref().is_some_and(is_new) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, replaced).await.map_err(|_| "the rolling update timed out")?;
    wait_for_tasks(&controls[1], &name, 5, "all kiosks sell flowers after a rolling update").await?;

    for control in controls {
        control.shutdown().await;
    }
    Ok(())
}
