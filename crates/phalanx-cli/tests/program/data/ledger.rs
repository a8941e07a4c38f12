//! Tracks the writes of a test, to check afterwards that each object has a content that those writes allow.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx_data::{DataSet, ObjectDigest, SetName};
use phalanx_operator::Client;

/// The contents that an object may have. `None` means that it may be absent.
type Possible = BTreeSet<Option<ObjectDigest>>;

/// The record of all writes of a test. After a failed write, both the old and the new content are allowed.
#[derive(Default)]
pub(crate) struct Ledger {
    names: Mutex<BTreeMap<String, Possible>>,
    pub(crate) acknowledged: AtomicUsize,
    pub(crate) in_doubt: AtomicUsize,
    pub(crate) should_stop: AtomicBool,
}

/// Opens a data set through the first socket that responds, retrying until one does.
pub(crate) async fn connect(sockets: &[PathBuf], set: &SetName) -> DataSet {
    let retry = async {
        loop {
            for socket in sockets {
                if let Ok(client) = Client::connect_socket(socket.clone()).await
                    && let Ok(calls) = client.calls().await
                {
                    return calls.data(set.clone());
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    test_kit::soon("a control node responds", retry).await
}

/// Returns the deterministic content of a writer's `number`th object. Every 16th is large enough to need a
/// transfer.
fn content(writer: usize, number: usize) -> Vec<u8> {
    let length = if number.is_multiple_of(16) { 200_000 } else { 100 + number * 7 % 9_000 };
    let mut content = vec![0; length];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&writer.to_le_bytes()).update(&number.to_le_bytes());
    hasher.finalize_xof().fill(&mut content);
    content
}

impl Ledger {
    /// Writes until at least `objects` writes are done and `should_stop` is set. Some writes overwrite or
    /// delete objects.
    pub(crate) async fn write(
        self: Arc<Self>,
        writer: usize,
        sockets: Vec<PathBuf>,
        set: SetName,
        objects: usize,
    ) {
        let mut data = connect(&sockets, &set).await;
        let mut number = 0;
        while number < objects || !self.should_stop.load(Ordering::Relaxed) {
            number += 1;
            let name = match number % 10 {
                // Overwrite one of this writer's earlier objects.
                7 => format!("w{writer}/{}", number / 2),
                _ => format!("w{writer}/{number}"),
            };
            let (wanted, result) = if number % 20 == 9 {
                (None, data.remove(&name).await)
            } else {
                let content = content(writer, number);
                (Some(ObjectDigest::of(&content)), data.put(&name, content).await)
            };
            match result {
                Ok(_) => {
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                    self.names.lock().unwrap().insert(name, [wanted].into());
                }
                Err(_) => {
                    self.in_doubt.fetch_add(1, Ordering::Relaxed);
                    self.names.lock().unwrap().entry(name).or_insert_with(|| [None].into()).insert(wanted);
                    data = connect(&sockets, &set).await;
                }
            }
        }
    }

    /// Reads every object that the test wrote. Returns a description of each object whose content cannot have
    /// resulted from the recorded writes.
    pub(crate) async fn check(&self, data: &DataSet) -> Vec<String> {
        let names = self.names.lock().unwrap().clone();
        let mut wrong = Vec::new();
        for (name, possible) in names {
            let found = match data.get(&name).await {
                Ok(content) => Ok(Some(ObjectDigest::of(&content))),
                Err(phalanx_data::DataError::NotFound(_)) => Ok(None),
                Err(error) => Err(error),
            };
            if !found.as_ref().is_ok_and(|found| possible.contains(found)) {
                wrong.push(format!("{name}: {found:?}, and not one of {possible:?}"));
            }
        }
        wrong
    }
}
