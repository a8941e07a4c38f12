//! One cluster that all non-destructive tests share, because forming it takes as long as running them all.

use std::sync::OnceLock;
use std::sync::mpsc::sync_channel;

use tokio::runtime::Builder;

use crate::cluster::Cluster;

/// The names of the shared cluster's control nodes.
const CONTROLS: [&str; 3] = ["shared-c1", "shared-c2", "shared-c3"];
const WORKERS: [&str; 4] = ["shared-w1", "shared-w2", "shared-w3", "shared-w4"];

/// Returns a cluster of three control nodes (`shared-c1` to `shared-c3`) and four workers (`shared-w1` to
/// `shared-w4`) that runs until the process exits. Other tests use it concurrently, so take work numbers from
/// its ledger and do not stop any node.
///
/// # Panics
/// Panics if the cluster does not form in time.
pub fn shared() -> &'static Cluster {
    test_kit::start_watchdog();

    static SHARED: OnceLock<Cluster> = OnceLock::new();
    SHARED.get_or_init(|| {
        // Each test's runtime ends with the test, so the shared cluster needs its own.
        let (sender, started) = sync_channel(1);
        let run = move || {
            let runtime = Builder::new_multi_thread().enable_all().build().expect("the runtime should start");
            let cluster = runtime.block_on(Cluster::start(&CONTROLS, &WORKERS));
            if sender.send(cluster).is_ok() {
                runtime.block_on(std::future::pending::<()>());
            }
        };
        std::thread::spawn(run);
        started.recv().expect("the shared cluster should form")
    })
}
