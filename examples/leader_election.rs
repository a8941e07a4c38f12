//! Leader election with a lock in the cluster state. Three control nodes compete for the lock, and the holder
//! publishes its name. When the leader stops, another node takes over with a greater fencing token.
//!
//! ```text
//! cargo run -p examples --bin leader_election
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use phalanx::prelude::*;
use phalanx::{Environment, FileStore, StateError, Transaction};
use tokio::sync::oneshot;

const NODES: [&str; 3] = ["athens", "sparta", "thebes"];

/// The name of the lock, and the key under which its holder publishes its name and token.
const LEADER: &str = "leader";

/// The delay before a node competes again after an error.
const BACKOFF: Duration = Duration::from_millis(200);

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let directory = std::env::temp_dir().join(format!("phalanx-leader-election-{}", std::process::id()));
    std::fs::create_dir(&directory)?;
    let result = run(&directory).await;
    std::fs::remove_dir_all(&directory)?;
    result
}

async fn run(directory: &Path) -> Result<(), Box<dyn Error>> {
    let (secret, mut peers, mut candidates) = (Secret::random(), Vec::new(), BTreeMap::new());
    for name in NODES {
        // Only nodes with a disk form a quorum, in which a network partition cannot produce two leaders.
        let environment = Environment::real()?.with_store(FileStore::open(directory.join(name))?);
        let builder = Control::builder("league", &secret).id(name).listen("127.0.0.1:0").peers(&peers);
        let control = builder.expected_controls(NODES.len()).environment(environment).start().await?;
        peers.push(control.local_addr());
        let (resign, resigned) = oneshot::channel();
        let task = tokio::spawn(campaign(control.clone(), resigned));
        candidates.insert(name, (control, resign, task));
    }

    // Any node can follow the key to learn who leads.
    while let Some((observer, ..)) = candidates.values().next() {
        let mut watch = observer.state().watch(LEADER);
        let (control, resign, task) = loop {
            let Some(entry) = watch.next().await?.pop() else { continue };
            let (name, token) =
                str::from_utf8(&entry.value)?.split_once(' ').ok_or("the value has no token")?;
            // The key names the previous leader until its successor overwrites it.
            if let Some(leader) = candidates.remove(name) {
                println!("{name} leads with token {token}");
                break leader;
            }
        };
        drop(resign);
        task.await?;
        control.shutdown().await;
        println!("{} has stopped", control.id());
    }
    Ok(())
}

/// Competes for the lock until the sender of `resigned` is dropped.
async fn campaign(control: Control, mut resigned: oneshot::Receiver<()>) {
    while let Err(error) = lead(&control, &mut resigned).await {
        eprintln!("{}: {error}", control.id());
        tokio::time::sleep(BACKOFF).await;
    }
}

async fn lead(control: &Control, resigned: &mut oneshot::Receiver<()>) -> Result<(), StateError> {
    let state = control.state();
    loop {
        let lock = tokio::select! {
            lock = state.lock(LEADER) => lock?,
            _ = &mut *resigned => return Ok(()),
        };
        // The condition rejects the write if this node has lost the lock without noticing.
        let announcement = format!("{} {}", control.id(), lock.token());
        state.commit(Transaction::new().if_locked(&lock).put(LEADER, announcement)).await?;
        // An application runs the leader's work in a third branch, which is cancelled when the lock is lost.
        tokio::select! {
            () = lock.lost() => continue,
            _ = &mut *resigned => {}
        }
        // Without the release, the next leader would wait ten seconds for the lease to expire.
        lock.release().await;
        return Ok(());
    }
}
