//! Joins a cluster as a control node, runs one named task on itself, and leaves.
//!
//! Pass the cluster's name, the file with its secret, the address of a control node, and a name for the node and its task.

use std::error::Error;

use phalanx::prelude::*;

job_class! { struct Greet = "greet", version 1 { task: () => Option<String> } }

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [cluster, secret, peer, name] = &arguments[..] else {
        return Err("usage: named_task CLUSTER SECRET_FILE PEER NAME".into());
    };

    let secret: Secret = std::fs::read_to_string(secret)?.trim().parse()?;
    let control = Control::builder(cluster, &secret)
        .id(name)
        .listen("127.0.0.1:0")
        .peers([peer.as_str()])
        .expected_controls(3)
        .job::<Greet>(task_fn(async |cx: TaskContext<Greet>, ()| Ok(cx.name())))
        .start()
        .await?;
    control.wait_ready().await?;

    let output = async {
        let task = control.named::<Greet>(name).get_or_start(()).await.map_err(|error| error.to_string())?;
        task.output().await.map_err(|error| error.to_string())
    };
    let output = output.await;
    control.shutdown().await;

    println!("{}", output?.unwrap_or_default());
    Ok(())
}
