//! Tests the registry with real files, locks and processes. This test binary also runs as the machine's other
//! nodes.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use crate::beacons::{Cluster, OURS, TIMEOUT, announcement, strategy};
use phalanx_base::Generation;
use phalanx_discovery::{Discover, DiscoverContext, DynDiscover, Journal, Registry};
use tempfile::TempDir;
use test_kit::{Process, poll_async};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// The environment variable that makes this test binary run as a node. Its value holds the address of the
/// discovery strategy, and the node's name, generation and address.
const PEER: &str = "PHALANX_TEST_PEER";

/// The entry point of a peer process, not a test. It announces a node until it is killed.
#[tokio::test]
#[ignore = "subprocess: other tests run it in a process of its own"]
async fn be_a_peer() {
    let Ok(settings) = std::env::var(PEER) else { return };
    let [text, node, generation, address] = settings.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{settings}")
    };
    let mut announced = announcement(node, address);
    announced.boot.generation = Generation::from_u64(generation.parse().unwrap());
    strategy(text)
        .announce(&OURS.context(false), &announced, Box::pin(std::future::pending()))
        .await
        .unwrap();
}

/// A node in a child process, which is killed on drop.
struct Peer(Process);

impl Peer {
    fn start(text: &str, node: &str, generation: u64, address: &str) -> Self {
        Self(Process::spawn(&mut Self::command(text, node, generation, address)).unwrap())
    }

    fn command(text: &str, node: &str, generation: u64, address: &str) -> Command {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", "registry::be_a_peer", "--ignored"])
            .env(PEER, format!("{text} {node} {generation} {address}"))
            .stdout(Stdio::null());
        command
    }

    /// Kills the process with SIGKILL, so that it cannot clean up.
    fn kill(mut self) {
        self.0.kill();
    }
}

fn directory() -> TempDir {
    TempDir::new().unwrap()
}

fn text(directory: &TempDir) -> String {
    format!("phalanx://{};discover=registry", directory.path().display())
}

async fn sockets(strategy: &impl Discover, context: &DiscoverContext) -> Vec<String> {
    let found = strategy.find(context).await.unwrap();
    found.iter().map(|candidate| candidate.socket.to_string()).collect()
}

/// Repeats the lookup until it returns exactly `expected`.
async fn until(strategy: &impl Discover, expected: &[&str]) {
    let context = OURS.context(true);
    let lookup = async || match sockets(strategy, &context).await {
        found if found == expected => Ok(()),
        found => Err(format!("{found:?}")),
    };
    poll_async(TIMEOUT, &format!("a lookup returns {expected:?}"), lookup).await.unwrap();
}

fn names(directory: &Path) -> Vec<String> {
    fs::read_dir(directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

/// Announces a node from this process until the returned `Notify` is signaled.
fn announce(strategy: &DynDiscover, node: &str, address: &str) -> (Arc<Notify>, JoinHandle<()>) {
    let withdraw = Arc::new(Notify::new());
    let (strategy, withdrawn, announced) = (strategy.clone(), withdraw.clone(), announcement(node, address));
    let task = tokio::spawn(async move {
        let context = OURS.context(false);
        strategy.announce(&context, &announced, Box::pin(withdrawn.notified())).await.unwrap();
    });
    (withdraw, task)
}

#[tokio::test]
async fn node_is_found_until_its_process_is_killed() {
    let directory = directory();
    let (text, registry) = (text(&directory), Registry::at(directory.path()));
    let first = Peer::start(&text, "c1", 1, "10.0.0.1:1");
    let _second = Peer::start(&text, "c2", 1, "10.0.0.2:1");
    until(&registry, &["10.0.0.1:1", "10.0.0.2:1"]).await;
    first.kill();
    // The killed node is gone at the very next lookup.
    assert_eq!(sockets(&registry, &OURS.context(true)).await, ["10.0.0.2:1"]);
    assert_eq!(names(directory.path()).len(), 1);
}

#[tokio::test]
async fn concurrent_reader_is_not_mistaken_for_the_node() {
    let directory = directory();
    let node = Peer::start(&text(&directory), "c1", 1, "10.0.0.1:1");
    let registry = Registry::at(directory.path());
    until(&registry, &["10.0.0.1:1"]).await;
    let entry = directory.path().join(&names(directory.path())[0]);
    node.kill();
    // Hold a shared lock, as a concurrent reader would.
    let reader = fs::File::open(entry).unwrap();
    reader.lock_shared().unwrap();
    assert_eq!(sockets(&registry, &OURS.context(true)).await, [""; 0]);
}

#[tokio::test]
async fn withdrawn_node_leaves_no_file() {
    let directory = directory();
    let registry = strategy(&text(&directory));
    let (withdraw, task) = announce(&registry, "c1", "10.0.0.1:1");
    until(&registry, &["10.0.0.1:1"]).await;
    withdraw.notify_one();
    task.await.unwrap();
    assert_eq!(names(directory.path()), [""; 0]);
    // An aborted task cannot remove its file, but the entry is unlocked and therefore stale.
    let (_, task) = announce(&registry, "c1", "10.0.0.1:2");
    until(&registry, &["10.0.0.1:2"]).await;
    task.abort();
    assert!(task.await.unwrap_err().is_cancelled());
    assert_eq!(sockets(&registry, &OURS.context(true)).await, [""; 0]);
}

#[tokio::test]
async fn restarted_node_is_found_during_concurrent_cleanup() {
    let directory = directory();
    let text = text(&directory);
    let cleaners: Vec<_> = (0..3)
        .map(|_| {
            let registry = Registry::at(directory.path());
            tokio::spawn(async move {
                let context = OURS.context(true);
                loop {
                    sockets(&registry, &context).await;
                    tokio::task::yield_now().await;
                }
            })
        })
        .collect();
    let registry = Registry::at(directory.path());
    let mut former = None;
    for generation in 1..=12 {
        let address = format!("10.0.0.1:{generation}");
        let next = Peer::start(&text, "c1", generation, &address);
        // The later generation of the node is found, even while the earlier one is still running.
        until(&registry, &[&address]).await;
        if let Some(former) = former.replace(next) {
            Peer::kill(former);
        }
        if generation % 2 == 0 {
            former.take().expect("the peer was just started").kill();
            until(&registry, &[]).await;
        }
    }
    assert_eq!(names(directory.path()), [""; 0]);
    cleaners.iter().for_each(JoinHandle::abort);
}

#[tokio::test]
async fn concurrent_joins_and_leaves_converge() {
    const NODES: usize = 24;
    let directory = directory();
    let registry = strategy(&text(&directory));
    let reader = {
        let registry = registry.clone();
        tokio::spawn(async move {
            loop {
                sockets(&registry, &OURS.context(true)).await;
                tokio::task::yield_now().await;
            }
        })
    };
    let nodes: Vec<_> = (0..NODES)
        .map(|node| {
            let registry = registry.clone();
            tokio::spawn(async move {
                // Each node announces itself several times. A third of the nodes withdraw each announcement
                // gracefully, and the others abort it. Half of those others leave their last announcement
                // published.
                for round in 1..=8 {
                    let address = format!("10.0.0.{node}:{round}");
                    let (withdraw, task) = announce(&registry, &format!("c{node:02}"), &address);
                    if round == 8 && node % 3 == 2 {
                        return Some((address, withdraw, task));
                    }
                    tokio::task::yield_now().await;
                    if node % 3 == 0 {
                        withdraw.notify_one();
                        task.await.unwrap();
                    } else {
                        task.abort();
                    }
                }
                None
            })
        })
        .collect();
    let mut stay = Vec::new();
    for node in nodes {
        stay.extend(node.await.unwrap());
    }
    let expected: Vec<_> = stay.iter().map(|(address, ..)| address.as_str()).collect();
    assert_eq!(expected.len(), NODES / 3);
    until(&registry, &expected).await;
    reader.abort();
}

#[tokio::test]
async fn other_clusters_are_filtered_out_if_the_context_has_a_cluster() {
    let directory = directory();
    let _ours = Peer::start(&text(&directory), "c1", 1, "10.0.0.1:1");
    let registry = Registry::at(directory.path());
    until(&registry, &["10.0.0.1:1"]).await;
    let theirs = Cluster { id: "theirs", seed: 2 }.context(true);
    let journal = Journal::default();
    assert_eq!(sockets(&registry, &theirs.with_journal(journal.clone())).await, [""; 0]);
    let seen = format!("{:?}", journal.attempts());
    assert!(seen.contains("c1@1 at phalanx://10.0.0.1:1") && seen.contains("another cluster"), "{seen}");
    assert_eq!(sockets(&registry, &DiscoverContext::system()).await, ["10.0.0.1:1"]);
}

#[tokio::test]
async fn invalid_entries_are_skipped_and_not_removed() {
    let directory = directory();
    let _node = Peer::start(&text(&directory), "c1", 1, "10.0.0.1:1");
    let registry = Registry::at(directory.path());
    until(&registry, &["10.0.0.1:1"]).await;
    let entry = |node: &str| directory.path().join(format!("{node}@{:016x}.{:016x}.phalanx", 1, 2));
    let real = fs::read_to_string(directory.path().join(&names(directory.path())[0])).unwrap();
    fs::write(entry("half"), &real[..real.len() / 2]).unwrap();
    fs::write(entry("other"), &real).unwrap();
    fs::write(entry("huge"), vec![b' '; 100_000]).unwrap();
    fs::write(directory.path().join("notes.txt"), "mine").unwrap();
    fs::create_dir(entry("folder")).unwrap();
    symlink("/etc/passwd", entry("link")).unwrap();
    // A blocking open of this FIFO would wait for a writer.
    assert!(Command::new("mkfifo").arg(entry("pipe")).status().unwrap().success());
    let before = names(directory.path()).len();
    timeout(TIMEOUT, until(&registry, &["10.0.0.1:1"])).await.unwrap();
    assert_eq!(names(directory.path()).len(), before);
    // A lookup removes an unfinished entry that a killed process left behind.
    fs::write(directory.path().join(format!(".x@{:016x}.{:016x}.phalanx.new", 1, 2)), "").unwrap();
    until(&registry, &["10.0.0.1:1"]).await;
    assert_eq!(names(directory.path()).len(), before);
}

#[tokio::test]
async fn node_is_found_among_100_000_files() {
    let directory = directory();
    for number in 0..100_000 {
        fs::File::create(directory.path().join(format!("{number}"))).unwrap();
    }
    let _node = Peer::start(&text(&directory), "c1", 1, "10.0.0.1:1");
    let registry = Registry::at(directory.path());
    until(&registry, &["10.0.0.1:1"]).await;
    let begin = Instant::now();
    assert_eq!(sockets(&registry, &OURS.context(true)).await, ["10.0.0.1:1"]);
    println!("scanned 100,000 files in {:?}", begin.elapsed());
}

#[tokio::test]
async fn deleted_entry_is_published_again() {
    let directory = directory();
    let _node = Peer::start(&text(&directory), "c1", 1, "10.0.0.1:1");
    let registry = Registry::at(directory.path());
    until(&registry, &["10.0.0.1:1"]).await;
    fs::remove_file(directory.path().join(&names(directory.path())[0])).unwrap();
    assert_eq!(sockets(&registry, &OURS.context(true)).await, [""; 0]);
    timeout(TIMEOUT, registry.changed(&OURS.context(true))).await.unwrap();
    until(&registry, &["10.0.0.1:1"]).await;
}

#[tokio::test]
async fn change_is_reported_once() {
    let directory = directory();
    let (registry, context) = (Registry::at(directory.path()), OURS.context(true));
    assert_eq!(sockets(&registry, &context).await, [""; 0]);
    // No other process runs yet, so the polls can happen in virtual time.
    tokio::time::pause();
    assert!(timeout(Duration::from_millis(1_500), registry.changed(&context)).await.is_err());
    tokio::time::resume();
    let _node = Peer::start(&text(&directory), "c1", 1, "10.0.0.1:1");
    timeout(TIMEOUT, registry.changed(&context)).await.unwrap();
    until(&registry, &["10.0.0.1:1"]).await;
    assert!(timeout(Duration::from_millis(1_500), registry.changed(&context)).await.is_err());
}

#[tokio::test]
async fn runtime_directory_is_the_default() {
    let runtime = directory();
    let text = "phalanx://;discover=registry";
    let mut command = Peer::command(text, "c1", 1, "10.0.0.1:1");
    let _node = Peer(Process::spawn(command.env("XDG_RUNTIME_DIR", runtime.path())).unwrap());
    let directory = runtime.path().join("phalanx");
    until(&Registry::at(&directory), &["10.0.0.1:1"]).await;
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn unsafe_directory_is_rejected() {
    let outer = directory();
    let inner = |name: &str| outer.path().join(name);
    fs::create_dir(inner("open")).unwrap();
    fs::set_permissions(inner("open"), fs::Permissions::from_mode(0o777)).unwrap();
    fs::create_dir(inner("real")).unwrap();
    symlink(inner("real"), inner("link")).unwrap();
    fs::write(inner("file"), "").unwrap();
    let context = OURS.context(false);
    for (name, expected) in [
        ("open", "chmod"),
        ("link", "not a directory"),
        ("file", "not a directory"),
        ("file/x", "cannot use"),
    ] {
        let registry = Registry::at(inner(name));
        let error = registry.find(&context).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{name}: {error}");
        let announced = announcement("c1", "10.0.0.1:1");
        let announced = registry.announce(&context, &announced, Box::pin(std::future::pending())).await;
        assert!(announced.unwrap_err().to_string().contains(expected));
    }
    // A world-writable directory is accepted if it has the sticky bit.
    fs::set_permissions(inner("open"), fs::Permissions::from_mode(0o1777)).unwrap();
    assert_eq!(sockets(&Registry::at(inner("open")), &context).await, [""; 0]);
    // A missing directory has no nodes, and a lookup does not create it.
    assert_eq!(sockets(&Registry::at(inner("missing")), &context).await, [""; 0]);
    assert!(!inner("missing").exists());
}
