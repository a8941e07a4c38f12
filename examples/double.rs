//! The smallest complete program: a control node sends one request to a worker. The README shows the same
//! code.
//!
//! ```text
//! cargo run -p examples --bin double
//! ```

use phalanx::prelude::*;

job_class! { struct Double = "double", version 1 { request: u64 => u64 } }

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let secret = Secret::random();
    let control = Control::builder("demo", &secret).listen("127.0.0.1:0").start().await?;
    let worker = Worker::builder("demo", &secret)
        .peers(control.local_addr())
        .job::<Double>(request_fn(async |n: u64| Ok(2 * n)))
        .start()
        .await?;
    worker.wait_ready().await?;
    println!("{}", control.worker(worker.id()).request::<Double>(21).await?);
    Ok(())
}
