//! The key-value store and file transfers.

use std::fs;
use std::time::Duration;

use phalanx_drivers::files::FilesClient;
use phalanx_drivers::kv::{Condition, KvClient};
use tests::within;

use crate::stories::{WORKER, run_with_each_fault};

/// The timeout for transferring a gigabyte in a debug build while other tests run.
const LARGE_DEADLINE: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
async fn key_is_put_read_and_deleted() {
    run_with_each_fault(async |fixture, fault| {
        let data = KvClient::new(fixture.worker(WORKER).await);
        assert_eq!(data.get("key").await, Ok(None));
        let version = data.put("key", "value").await.unwrap();
        fixture.inject(WORKER, fault).await;
        let got = data.get("key").await.unwrap().unwrap();
        assert_eq!(
            (got.version, &got.value[..]),
            (version, &b"value"[..]),
            "the value should survive the fault"
        );
        assert_eq!(data.delete("key", Condition::Always).await, Ok(true));
        assert_eq!(data.get("key").await, Ok(None));
    })
    .await;
}

/// Returns `length` pseudorandom bytes.
fn content(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    bytes
}

async fn check_round_trip(bytes: usize) {
    run_with_each_fault(async |fixture, fault| {
        let (from, back) = (fixture.local().join("from"), fixture.local().join("back"));
        let content = content(bytes);
        fs::write(&from, &content).unwrap();
        let files = FilesClient::new(fixture.worker(WORKER).await);
        let put = async { files.put(&from, "data", "file").await };
        let put = within(LARGE_DEADLINE, "the upload completes", put).await.unwrap();
        assert_eq!(put.bytes, bytes as u64);
        fixture.inject(WORKER, fault).await;
        assert!(fs::read(fixture.served(WORKER).join("file")).unwrap() == content);
        within(LARGE_DEADLINE, "the download completes", files.get("data", "file", &back)).await.unwrap();
        assert!(fs::read(&back).unwrap() == content);
        fs::remove_file(&back).unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_of_500_bytes_round_trips() {
    check_round_trip(500).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_of_two_megabytes_round_trips() {
    check_round_trip(2 << 20).await;
}

/// A file of one gigabyte survives an upload and a download unchanged. This test takes a minute or more, so
/// it is ignored by default.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "by hand: uploads and downloads a gigabyte three times"]
async fn file_of_one_gigabyte_round_trips() {
    check_round_trip(1 << 30).await;
}
