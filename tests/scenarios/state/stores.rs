//! The cluster state works on every kind of store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use phalanx::{MemoryStore, StateMode, Store, StoreError};

use super::fixture::{Fixture, put};

/// An application's store that implements only the required methods.
#[derive(Default)]
struct Values(Mutex<BTreeMap<String, Vec<u8>>>);

impl Store for Values {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.0.lock().unwrap().get(name).cloned())
    }

    fn write(&self, name: &str, value: &[u8]) -> Result<(), StoreError> {
        self.0.lock().unwrap().insert(name.to_owned(), value.to_vec());
        Ok(())
    }
}

async fn add(fixture: &mut Fixture, name: &str, store: Arc<dyn Store>) {
    let control = fixture.launch(name, store, |builder| builder).await;
    fixture.cluster.adopt_control(control);
    fixture.all_are_alive().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_memory_nodes_keep_the_state_while_one_is_left() {
    let mut fixture = Fixture::start(&[]).await;
    for name in ["memory-a", "memory-b", "memory-c"] {
        add(&mut fixture, name, Arc::new(MemoryStore::default())).await;
    }
    put(fixture.control("memory-b"), "first", "written").await;
    for value in ["of three", "of two"] {
        let leader = fixture.replicated(StateMode::SingleVoter, 1).await;
        put(fixture.control(&leader), "leader", value).await;
        fixture.crash(&leader);
        fixture.assert_everywhere("leader", value).await;
    }
    fixture.assert_everywhere("first", "written").await;
    fixture.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_with_only_read_and_write_keeps_the_state_across_a_crash() {
    let mut fixture = Fixture::start(&[]).await;
    let stores = ["own-a", "own-b", "own-c"].map(|name| (name, Arc::new(Values::default())));
    for (name, store) in &stores {
        add(&mut fixture, name, store.clone()).await;
    }
    fixture.replicated(StateMode::Quorum, 3).await;
    let value = "more than one block ".repeat(2_000);
    put(fixture.control("own-c"), "key", value.clone()).await;
    for (name, _) in &stores {
        fixture.crash(name);
    }

    for (name, store) in &stores {
        // A copy, because the threads of the dropped node may still be writing.
        let values = store.0.lock().unwrap().clone();
        add(&mut fixture, name, Arc::new(Values(Mutex::new(values)))).await;
    }
    fixture.assert_everywhere("key", &value).await;
    fixture.cluster.shutdown().await;
}
