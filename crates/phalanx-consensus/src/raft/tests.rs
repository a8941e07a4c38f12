//! The storage test suite of openraft.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::log_store::LogStore;
use super::runtime::Scope;
use super::state_machine::StateMachine;
use super::types::Types;
use crate::storage::Storage;
use crate::tests::world::{Process, Seeded, TestDisk};

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine> for Builder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<Types>> {
        let storage = Storage::new(Arc::new(TestDisk::default()), Arc::new(Process::default()), None);
        storage.write(|_| Ok(())).unwrap();
        Ok(((), LogStore::open(storage.clone()).await.unwrap(), StateMachine::new(storage)))
    }
}

#[tokio::test(start_paused = true)]
async fn storage_passes_the_suite_of_openraft() {
    let scope = Scope::new(Arc::new(Process::default()), Arc::new(Seeded::new(1)));
    scope.run(Box::pin(Suite::test_all(Builder))).await.unwrap().unwrap();
}
