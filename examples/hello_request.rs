//! A cluster of two control nodes and two workers in one process. Any control node can send a request to any
//! worker.
//!
//! ```text
//! cargo run -p examples --bin hello_request
//! ```

use std::error::Error;

use phalanx::prelude::*;
use phalanx::{IntoPeers, Reason};
use tracing_subscriber::filter::LevelFilter;

job_class! {
    /// The job class, which defines the request and response types.
    struct Greeting = "greeting", version 1 { request: Hello => String }
}

#[derive(Serialize, Deserialize)]
struct Hello {
    from: String,
}

/// The request handler, which runs on the worker.
async fn greet(cx: RequestContext, hello: Hello) -> Result<String, Nothing> {
    Ok(format!("good day, {}! {} at your service", hello.from, cx.worker()))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let secret = Secret::random();

    let athens = control("athens", &secret, "").await?;
    let sparta = control("sparta", &secret, athens.local_addr()).await?;
    println!("control nodes: athens on {}, sparta on {}", athens.local_addr(), sparta.local_addr());
    athens.wait_ready().await?;
    sparta.wait_ready().await?;

    let mut workers = Vec::new();
    for name in ["leonidas", "pericles"] {
        // Workers get a credential instead of the full secret, so they cannot impersonate a control node.
        let worker = Worker::builder("hellas", secret.worker_credential())
            .id(name)
            .peers([athens.local_addr(), sparta.local_addr()])
            .job::<Greeting>(request_fn(greet))
            .start()
            .await?;
        worker.wait_ready().await?;
        println!(
            "{name} is ready; its owner is {}",
            worker.owner().map_or("-".into(), |node| node.to_string())
        );
        workers.push(worker);
    }

    println!();
    for control in [&athens, &sparta] {
        for name in ["leonidas", "pericles"] {
            let hello = Hello { from: control.id().to_string() };
            let answer = control.worker(&name.parse()?).request::<Greeting>(hello).await?;
            println!("{} calls {name}: {answer}", control.id());
        }
    }

    let unknown: NodeId = "xerxes".parse()?;
    let answer = athens.worker(&unknown).request::<Greeting>(Hello { from: "athens".into() }).await;
    match answer {
        Err(CallError::NotExecuted(Reason::NotFound)) => {
            println!("athens calls xerxes: worker not found")
        }
        other => println!("athens calls xerxes: {other:?}"),
    }

    for worker in &workers {
        worker.shutdown().await;
    }
    sparta.shutdown().await;
    athens.shutdown().await;
    Ok(())
}

async fn control(name: &str, secret: &Secret, peers: impl IntoPeers) -> Result<Control, Box<dyn Error>> {
    let builder = Control::builder("hellas", secret).id(name).listen("127.0.0.1:0").peers(peers);
    Ok(builder.expected_controls(2).job::<Greeting>(request_fn(greet)).start().await?)
}
