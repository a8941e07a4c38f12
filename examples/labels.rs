//! Worker labels: listing workers from any control node, selecting them by label, and changing a running
//! worker's labels.
//!
//! ```text
//! cargo run -p examples --bin labels
//! ```

use std::error::Error;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{ClusterEvent, ClusterEvents, IntoPeers, NodeStatus, NodeSummary};
use tokio::time::timeout;
use tracing_subscriber::filter::LevelFilter;

/// How long to wait for the label change event.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The name and initial labels of each worker.
const CAMERAS: [(&str, &str); 3] = [
    ("cam-1", "camera;site=harbour;night, room;floor=1"),
    ("cam-2", "camera;site=harbour"),
    ("cam-3", "camera;site=station;night"),
];

job_class! {
    /// A job class whose request returns a picture.
    struct Camera = "camera", version 1 { request: () => String }
}

/// The request handler, which runs on the worker.
async fn picture(cx: RequestContext, (): ()) -> Result<String, Nothing> {
    Ok(format!("a picture by {}", cx.worker()))
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).init();
    let secret = Secret::random();
    let athens = control("athens", &secret, "").await?;
    let sparta = control("sparta", &secret, athens.local_addr()).await?;
    for control in [&athens, &sparta] {
        control.wait_ready().await?;
    }
    let mut workers = Vec::new();
    for (name, labels) in CAMERAS {
        let worker = Worker::builder("city", secret.worker_credential())
            .id(name)
            .labels(labels.parse()?)
            .peers([athens.local_addr(), sparta.local_addr()])
            .job::<Camera>(request_fn(picture))
            .start()
            .await?;
        worker.wait_ready().await?;
        // Query the status to wait until the worker's owner also sees the worker as ready, which happens
        // slightly later. The node list below comes from the owner.
        assert_eq!(athens.worker(worker.id()).status().await?, NodeStatus::Ready);
        workers.push(worker);
    }

    println!("cameras listed by sparta:");
    let before = cameras(&sparta).await;
    assert_eq!(before.len(), CAMERAS.len(), "every camera should be listed");

    println!("\npictures from the harbour, requested through athens:");
    let mut pictures = Vec::new();
    for camera in before.iter().filter(|node| is_at_site(node, "harbour")) {
        pictures.push(athens.worker(&camera.node).request::<Camera>(()).await?);
    }
    println!("  {}", pictures.join("\n  "));
    assert_eq!(
        pictures,
        ["a picture by cam-1", "a picture by cam-2"],
        "two cameras should be at the harbour"
    );

    // A worker's events are emitted on its owner. Subscribe there, and change the labels through the other
    // control node.
    let moved = &before[1];
    let (owner, other) = if moved.owner == *athens.id() { (&athens, &sparta) } else { (&sparta, &athens) };
    let mut events = owner.subscribe();
    println!(
        "\n{} moves to the station (requested through {}, owned by {}):",
        moved.node,
        other.id(),
        owner.id()
    );
    let labels = "camera;site=station".parse()?;
    other.worker(&moved.node).set_labels(labels).await?;
    timeout(TIMEOUT, wait_for_label_change(&mut events, &moved.node)).await??;
    println!("  event on {}: the labels of {} changed", owner.id(), moved.node);

    println!("\ncameras now listed by {}:", other.id());
    let after = cameras(other).await;
    let at_station: Vec<bool> = after.iter().map(|node| is_at_site(node, "station")).collect();
    assert_eq!(at_station, [false, true, true], "the list should show the new labels after the event");

    for worker in &workers {
        worker.shutdown().await;
    }
    sparta.shutdown().await;
    athens.shutdown().await;
    Ok(())
}

/// Returns whether `node` has a `camera` label whose `site` key equals the argument `site`.
fn is_at_site(node: &NodeSummary, site: &str) -> bool {
    node.labels.item("camera").is_some_and(|camera| camera.value("site") == Some(site))
}

/// Prints and returns all nodes in the cluster that have the `camera` label.
async fn cameras(control: &Control) -> Vec<NodeSummary> {
    let mut listed = control.nodes().await;
    assert!(listed.silent.is_empty(), "every control node should respond");
    listed.nodes.retain(|node| node.labels.item("camera").is_some());
    for NodeSummary { node, owner, status, labels, .. } in &listed.nodes {
        println!("  {node:<6} {status:<6} hosted by {owner:<7} {labels}");
    }
    listed.nodes
}

/// Waits for the event that reports a change to the labels of `camera`.
async fn wait_for_label_change(events: &mut ClusterEvents, camera: &NodeId) -> Result<(), Box<dyn Error>> {
    while let Some(event) = events.next().await {
        if matches!(&event, ClusterEvent::Labelled { worker } if worker == camera) {
            return Ok(());
        }
    }
    Err("the control node has stopped".into())
}

async fn control(name: &str, secret: &Secret, peers: impl IntoPeers) -> Result<Control, Box<dyn Error>> {
    let builder = Control::builder("city", secret).id(name).listen("127.0.0.1:0").peers(peers);
    Ok(builder.expected_controls(2).start().await?)
}
