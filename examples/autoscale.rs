//! A control node starts workers while a queue is long, and stops them once it is empty.
//!
//! ```text
//! cargo run -p examples --bin autoscale
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use phalanx::Resources;
use phalanx::prelude::*;
use phalanx::provision::{Provider, ProvisionError, WorkerKind};
use tokio::sync::watch;

job_class! {
    /// Takes a moment, and returns the square of a number.
    struct Square = "square", version 1 { task: u64 => u64 }
}

async fn square(number: u64) -> Result<u64, Nothing> {
    tokio::time::sleep(Duration::from_millis(50)).await;
    Ok(number * number)
}

/// Runs each worker in this process. A real provider would call the API of a cloud.
struct InProcess {
    secret: Secret,
    control: SocketAddr,
    workers: BTreeMap<NodeId, Worker>,
    count: watch::Sender<usize>,
}

impl Provider for InProcess {
    async fn start(&mut self, name: &NodeId) -> Result<(), ProvisionError> {
        let builder = Worker::builder("demo", &self.secret).id(name.as_str()).peers(self.control);
        let builder = builder.resources(Resources::new().cores(2.0)).job::<Square>(task_fn(square));

        self.workers.insert(name.clone(), builder.start().await.map_err(ProvisionError::new)?);
        self.count.send_replace(self.workers.len());
        Ok(())
    }

    async fn stop(&mut self, name: &NodeId) -> Result<(), ProvisionError> {
        if let Some(worker) = self.workers.remove(name) {
            worker.shutdown().await;
        }
        self.count.send_replace(self.workers.len());
        Ok(())
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let secret = Secret::random();
    let control = Control::builder("demo", &secret).listen("127.0.0.1:0").start().await?;

    let (count, mut workers) = watch::channel(0);
    let provider = InProcess { secret, control: control.local_addr(), workers: BTreeMap::new(), count };
    let kind =
        WorkerKind::new("auto", provider).resources(Resources::new().cores(2.0)).max(3).idle(Duration::ZERO);
    tokio::spawn(control.provision([kind]));

    let queue = control.batch::<Square>([]).name("squares").open().await?;
    queue.add(1..=100).await?;
    println!("the queue is long: {} workers", *workers.wait_for(|count| *count == 3).await?);

    let mut results = queue.results();
    let mut sum = 0;
    for _ in 1..=100 {
        let (_index, square) = results.next().await.ok_or("the queue has ended")??;
        sum += square?;
    }
    println!("the sum is {sum}");

    println!("the queue is empty: {} workers", *workers.wait_for(|count| *count == 0).await?);
    Ok(())
}
