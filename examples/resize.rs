//! A worker whose job class Python can call, with `phalanx.Cluster().call("resize", 1, {"width": 300})`. It
//! joins an existing cluster.
//!
//! ```text
//! cargo run -p examples --bin resize -- CLUSTER ADDRESS CREDENTIAL_FILE
//! ```

use phalanx::prelude::*;
use phalanx::{Json, WorkerCredential};

job_class! {
    struct Resize = "resize", version 1 { request: Json<Picture> => Json<Size>, error: AnyError }
}

#[derive(Serialize, Deserialize)]
struct Picture {
    width: u32,
    /// The picture is square by default.
    height: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct Size {
    width: u32,
    height: u32,
}

async fn halve(Json(Picture { width, height }): Json<Picture>) -> Result<Json<Size>, AnyError> {
    if width < 2 {
        Err("the picture is too narrow")?;
    }
    Ok(Json(Size { width: width / 2, height: height.unwrap_or(width) / 2 }))
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [cluster, address, credential] = arguments.as_slice() else {
        return Err("usage: resize CLUSTER ADDRESS CREDENTIAL_FILE".into());
    };
    let credential: WorkerCredential = std::fs::read_to_string(credential)?.trim().parse()?;
    let worker = Worker::builder(cluster.as_str(), credential)
        .peers(address.as_str())
        .job::<Resize>(request_fn(halve))
        .start()
        .await?;
    worker.wait_ready().await?;
    println!("{} is ready", worker.id());
    worker.stopped().await;
    Ok(())
}
