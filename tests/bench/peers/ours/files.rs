//! File transfers with Phalanx's built-in files driver.

use phalanx::WorkerHandle;

use crate::Failure;
use crate::order::Measurement;

/// Sends a directory as one transfer.
#[cfg(unix)]
pub(super) async fn put_directory(
    worker: &WorkerHandle,
    from: &str,
    to: &str,
) -> Result<Measurement, Failure> {
    use phalanx_drivers::files::FilesClient;
    let count = std::fs::read_dir(from)?.count();
    let begin = tokio::time::Instant::now();
    let receipt = FilesClient::new(worker.clone()).put(from, super::ROOT, to).await?;
    Ok(figures(count, receipt.bytes, begin))
}

/// Sends each file of a directory as a separate transfer, one at a time.
#[cfg(unix)]
pub(super) async fn put_each(worker: &WorkerHandle, from: &str, to: &str) -> Result<Measurement, Failure> {
    use phalanx_drivers::files::FilesClient;
    let client = FilesClient::new(worker.clone());
    let begin = tokio::time::Instant::now();
    let (mut count, mut bytes) = (0, 0);
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = format!("{to}/{}", entry.file_name().to_string_lossy());
        bytes += client.put(entry.path(), super::ROOT, &to).await?.bytes;
        count += 1;
    }
    Ok(figures(count, bytes, begin))
}

#[cfg(unix)]
fn figures(count: usize, bytes: u64, begin: tokio::time::Instant) -> Measurement {
    let seconds = begin.elapsed().as_secs_f64();
    Measurement { calls: count as f64, bytes: bytes as f64, seconds, ..Measurement::default() }
}

#[cfg(not(unix))]
pub(super) async fn put_directory(_: &WorkerHandle, _: &str, _: &str) -> Result<Measurement, Failure> {
    Err("file transfers are only supported on Unix".into())
}

#[cfg(not(unix))]
pub(super) async fn put_each(_: &WorkerHandle, _: &str, _: &str) -> Result<Measurement, Failure> {
    Err("file transfers are only supported on Unix".into())
}
