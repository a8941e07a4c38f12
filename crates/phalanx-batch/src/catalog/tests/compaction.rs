//! Tests of merged pages, retention and sweeps.

use std::time::Duration;

use phalanx_jobs::items::{CHUNK_BYTES, Cause, Item, ItemFailure};
use phalanx_node::internal::Claimant;
use tokio::time::Instant;

use super::super::archive::MERGED_PAGES;
use super::super::compactor::Compactor;
use super::*;
use crate::model::backup::FileHolder;
use crate::model::retention::Retention;

const QUEUE: BatchId = BatchId(5);
const RETENTION: Duration = Duration::from_secs(7_200);

/// A queue that has a retention, and the test as its scheduler.
struct Queue {
    _node: Arc<Running>,
    catalog: Catalog,
    epoch: u64,
    compactor: Compactor,
    now: Instant,
}

impl Queue {
    async fn start(items: u64) -> Self {
        let (_node, catalog) = start().await;
        let mut spec = Spec::new("queue".to_owned(), ClassId { name: "class".into(), version: 1 });
        spec.fields.set(&Retention(RETENTION)).unwrap();
        catalog
            .create(QUEUE, &spec, ("ada", Claimant::User), &range(items), Some(Start { is_open: true }))
            .await
            .unwrap();
        until("the cluster is upgraded", async || {
            catalog.0.releases.is_in_use(&crate::model::feature::COMPACTION)
        })
        .await;
        let epoch = catalog.claim(QUEUE).await.unwrap().epoch;
        Self { _node, catalog, epoch, compactor: Compactor::default(), now: Instant::now() }
    }

    fn stored(&self) -> Arc<Stored> {
        self.catalog.get(QUEUE).unwrap()
    }

    async fn record(&self, index: u64, end: ItemEnd) {
        let mut commit =
            Commit { progress: self.stored().entry.progress.clone(), ..commit(0, index..index + 1, 0) };
        let Totals { succeeded, failed, .. } = &mut commit.progress.totals;
        *end.failure.as_ref().map_or(succeeded, |_| failed) += 1;
        commit.results[0].end = end;
        self.catalog.record(QUEUE, self.epoch, &commit).await.unwrap();
        self.catalog.update().await.unwrap();
    }

    /// Tries to record a result that has lost files, and runs the sweeper to which the catalog hands the rest.
    async fn record_swept(&mut self, commit: &Commit) {
        let catalog = self.catalog.clone();
        let epoch = self.epoch;
        let sweeping = async {
            catalog.0.remains.subscribe().wait_for(|it| it.contains_key(&QUEUE)).await.unwrap();
            self.pass(1).await;
        };

        let (outcome, ()) = tokio::join!(catalog.record(QUEUE, epoch, commit), sweeping);
        assert!(matches!(outcome, Err(CommitError::Swept(_))), "{outcome:?}");
    }

    async fn read(&self, cursor: u64, filter: Filter) -> Result<Vec<u64>, BatchError> {
        let (stored, mut indexes) = (self.stored(), Vec::new());
        let mut cursor = self.catalog.first_page(QUEUE, &stored, cursor, filter).await?;
        while cursor < stored.entry.progress.pages {
            let (results, next) = self.catalog.scan(QUEUE, &stored, cursor, filter).await?;
            indexes.extend(results.iter().map(|result| result.index));
            cursor = next;
        }
        Ok(indexes)
    }

    /// Lets eighths of the retention pass.
    async fn pass(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.now += RETENTION / 8;
            self.compactor.advance(&self.catalog, QUEUE, || self.now).await.unwrap();
        }
    }
}

fn end(is_failure: bool) -> ItemEnd {
    ItemEnd { failure: is_failure.then(|| ItemFailure::new(Cause::Exit(1), "")), ..ItemEnd::default() }
}

async fn check_state_is_bounded(commits: u64, merged_pages: u64) {
    let (queue, mut early) = (Queue::start(commits).await, 0);
    for index in 0..commits {
        queue.record(index, end(index % 100 == 7)).await;
        queue.catalog.merge(QUEUE, merged_pages).await.unwrap();
        early = if index < commits / 10 { queue.catalog.0.state.local_status().bytes } else { early };
    }
    let late = queue.catalog.0.state.local_status().bytes;
    assert!(late <= 2 * early, "the state has grown from {early} to {late} bytes");
    assert!(queue.read(0, Filter::Final).await.unwrap().into_iter().eq(0..commits));
    assert!(queue.read(0, Filter::Failed).await.unwrap().into_iter().eq((7..commits).step_by(100)));

    queue.catalog.0.nodes.lock().await.clear();
    assert_eq!(queue.read(0, Filter::Item(commits / 2)).await.unwrap(), [commits / 2]);
    assert!(queue.catalog.0.nodes.lock().await.len() <= 3, "a lookup reads one path of the tree");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_at_most_doubles_with_ten_times_the_commits() {
    check_state_is_bounded(300, 8).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: makes 100,000 commits"]
async fn state_after_100_000_commits_is_at_most_twice_that_after_10_000() {
    check_state_is_bounded(100_000, MERGED_PAGES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cursors_and_items_survive_merging_and_nothing_outlives_the_retention() {
    let mut queue = Queue::start(0).await;
    let (catalog, empty) = (queue.catalog.clone(), queue.stored().bytes());
    for index in 0..40 {
        catalog.add_page(QUEUE, index.into(), &range(1), true).await.unwrap();
        queue.record(index, end(false)).await;
    }
    // One of two concurrent merges may fail its condition.
    let _ = tokio::join!(catalog.merge(QUEUE, 2), catalog.merge(QUEUE, 2));
    assert!(queue.stored().archive.roots.iter().all(|roots| !roots.is_empty()));
    for at in 0..40 {
        assert!(queue.read(at, Filter::Final).await.unwrap().into_iter().eq(at..40));
        assert_eq!(catalog.items(QUEUE, at).await, Ok((at, range(1))));
    }
    queue.pass(10).await;
    assert_eq!(queue.read(0, Filter::Final).await.unwrap().len(), 40);
    assert_eq!(catalog.add_page(QUEUE, 3, &range(1), true).await, Ok((3, true)));
    queue.pass(1).await;
    assert!(queue.read(39, Filter::Final).await.unwrap_err().is_expired());
    assert!(catalog.items(QUEUE, 0).await.unwrap_err().is_expired());
    let keys = catalog.0.state.local_entries(layout::root_key(QUEUE)).await.unwrap();
    assert_eq!((keys.len(), queue.stored().bytes()), (4, empty));
}

#[tokio::test(flavor = "multi_thread")]
async fn takeover_and_retry_never_reopen_an_expired_item() {
    let mut queue = Queue::start(0).await;
    queue.catalog.add_page(QUEUE, 1, &range(5), true).await.unwrap();
    let state = queue.catalog.0.state.clone();
    let keys = state.local_entries(layout::root_key(QUEUE)).await.unwrap().into_iter();
    let conflict =
        keys.fold(Transaction::new(), |all, it| all.put(format!("conflict/7/{}", it.key), it.value));
    state.commit(conflict).await.unwrap();
    for index in [0, 1, 3] {
        queue.record(index, end(index > 0)).await;
    }
    queue.pass(11).await;
    assert!(ItemLoss::all(&state).await.unwrap().is_empty(), "expired items are not lost");
    queue.record(2, end(true)).await;
    assert_eq!(queue.read(0, Filter::Item(2)).await, Ok(vec![2]));
    let sent = encode(&queue.read(0, Filter::Item(3)).await.unwrap_err());
    assert!(decode::<BatchError>(&sent).unwrap().is_expired());

    queue.catalog.change(QUEUE, Change::Retry(0)).await.unwrap();
    for _ in 0..2 {
        let entry = queue.catalog.claim(QUEUE).await.unwrap().entry;
        let tally = queue.catalog.restore(QUEUE, &entry, None).await.unwrap().tally.in_round(&entry.header);
        assert!(tally.into_done().iter().flatten().eq(0..2));
        assert_eq!((entry.failed(), entry.unfinished(), entry.header.expired.items), (1, 3, 2));
        queue.pass(11).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn key_that_expired_before_a_merge_is_no_loss_but_another_with_its_index_is() {
    let mut queue = Queue::start(0).await;
    queue.catalog.add_page(QUEUE, 1, &range(1), true).await.unwrap();
    let (state, prefix) = (queue.catalog.0.state.clone(), child_key(QUEUE, layout::ADDED));
    let added = state.local_entries(prefix.clone()).await.unwrap().remove(0);
    queue.record(0, end(false)).await;
    queue.pass(11).await;
    assert_eq!(state.local_entries(prefix.clone()).await.unwrap().len(), 0);
    let root = layout::root_key(QUEUE);
    for (keys, losses) in [(vec![added.key], 0), (vec![root.clone()], 0), (vec![root, prefix + "2"], 1)] {
        let put = |all: Transaction, key| all.put(format!("conflict/7/{key}"), added.value.clone());
        state.commit(keys.iter().fold(Transaction::new(), put)).await.unwrap();
        assert_eq!(ItemLoss::all(&state).await.unwrap().len(), losses);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_spares_files_that_are_shared_or_still_being_added() {
    let mut queue = Queue::start(4).await;
    let store = queue.catalog.0.files.store(QUEUE, None);
    let write = async |byte: u64| Content::write(&*store, &vec![byte as u8; 300_000]).await.unwrap();
    let files = futures_util::future::join_all((0..4).map(write)).await;
    let output = |at: u64| ItemEnd { output: files[at as usize].clone(), ..ItemEnd::default() };
    for index in 0..3 {
        queue.record(index, output(index)).await;
    }
    queue.pass(11).await;
    queue.record(3, output(1)).await;
    write(2).await;
    queue.pass(4).await;
    for (key, (file, is_kept)) in (0..).zip(files.iter().zip([false, true, true, true])) {
        assert_eq!(file.read(&*store).await.is_ok(), is_kept);
        let items = Items::List(vec![Item::new(Vec::new(), Some(file.clone()))]);
        assert_eq!(queue.catalog.add_page(QUEUE, key, &items, true).await.is_ok(), is_kept);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_waits_for_no_older_item_and_a_result_without_its_files_is_not_recorded() {
    let mut queue = Queue::start(0).await;
    let store = queue.catalog.0.files.store(QUEUE, None);
    let write = async |byte: u8| Content::write(&*store, &vec![byte; 300_000]).await.unwrap();
    let inputs = [write(0).await, write(1).await];
    let output = ItemEnd { output: write(2).await, ..ItemEnd::default() };

    let items = inputs.iter().map(|file| Item::new(Vec::new(), Some(file.clone())));
    queue.catalog.add_page(QUEUE, 1, &Items::List(items.collect()), true).await.unwrap();
    queue.record(1, output.clone()).await;
    queue.pass(20).await;
    assert!(inputs[0].read(&*store).await.is_ok() && inputs[1].read(&*store).await.is_err());

    // The older item had stored the same output before the sweep.
    let mut late = Commit { progress: queue.stored().entry.progress.clone(), ..commit(0, 0..1, 0) };
    late.results[0].end = output;
    queue.record_swept(&late).await;

    // The chunks that such a result still has are deleted, except for those that the item's next run stores again.
    let mut bytes = vec![3; CHUNK_BYTES];
    bytes.extend([4; 100_000]);
    late.results[0].end.log = Content::write(&*store, &bytes).await.unwrap();
    queue.record_swept(&late).await;

    let (repeated, rest) = bytes.split_at(CHUNK_BYTES);
    store.put(repeated.to_vec().into()).await.unwrap();
    queue.pass(10).await;
    assert!(store.get(blake3::hash(repeated).into()).await.is_ok());
    assert!(store.get(blake3::hash(rest).into()).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_file_does_not_keep_a_sweep_from_deleting_or_sparing_the_others() {
    let mut queue = Queue::start(0).await;
    let store = queue.catalog.0.files.store(QUEUE, None);
    let write = async |byte: u8| Content::write(&*store, &vec![byte; 300_000]).await.unwrap();
    let lost = Content::Stored { len: 300_000, hash: [7; 32] };
    let inputs = [lost, write(1).await, write(2).await];

    let items = inputs.iter().map(|file| Item::new(Vec::new(), Some(file.clone())));
    queue.catalog.add_page(QUEUE, 1, &Items::List(items.collect()), true).await.unwrap();
    queue.record(2, ItemEnd { output: inputs[1].clone(), ..ItemEnd::default() }).await;
    queue.pass(20).await;
    assert!(inputs[1].read(&*store).await.is_ok() && inputs[2].read(&*store).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_failure_keeps_its_input_for_as_long_as_a_retry_can_reopen_it() {
    let mut queue = Queue::start(0).await;
    let store = queue.catalog.0.files.store(QUEUE, None);
    let input = Content::write(&*store, &vec![1; 300_000]).await.unwrap();

    let items = vec![Item::new(Vec::new(), None), Item::new(Vec::new(), Some(input.clone()))];
    queue.catalog.add_page(QUEUE, 1, &Items::List(items), true).await.unwrap();
    queue.record(1, end(true)).await;
    queue.pass(20).await;
    assert!(input.read(&*store).await.is_ok());

    queue.record(0, end(false)).await;
    queue.pass(20).await;
    assert!(input.read(&*store).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_batch_expires_after_its_retention() {
    let queue = Queue::start(0).await;
    queue.catalog.change(QUEUE, Change::Close).await.unwrap();
    for hour in 0..=2 {
        queue.catalog.count_hour(ready(())).await.unwrap();
        queue.catalog.update().await.unwrap();
        assert_eq!(queue.catalog.get(QUEUE).is_ok(), hour < 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn run_expires_only_once_its_schedule_no_longer_keeps_it() {
    let ((_node, catalog), template, runs) = (start().await, BatchId(2), [BatchId(3), BatchId(4)]);
    let apply = async |transaction| {
        catalog.0.state.commit(transaction).await.unwrap();
        catalog.update().await.unwrap();
    };
    create(&catalog, template, "template", None).await.unwrap();
    apply(Transaction::new().put("schedule/monthly", crate::schedule::tests::record_with_run(runs[0]))).await;
    apply(catalog.hold_template(Transaction::new(), template, "ada").unwrap()).await;
    for run in runs {
        apply(
            catalog
                .instantiate(
                    Transaction::new(),
                    template,
                    run,
                    (&run.to_string(), 0, ""),
                    ("ada", Claimant::User),
                )
                .await
                .unwrap(),
        )
        .await;
        catalog.change(run, Change::Cancel).await.unwrap();
    }
    for _ in 0..7 * 24 + 2 {
        catalog.count_hour(ready(())).await.unwrap();
    }
    assert_eq!(runs.map(|run| catalog.get(run).is_ok()), [true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_omits_merged_results_until_they_expire() {
    let mut queue = Queue::start(0).await;
    let catalog = queue.catalog.clone();
    let omits_results = async || {
        let entries = catalog.0.state.local_entries(layout::root_key(QUEUE)).await.unwrap();
        entries.iter().any(|entry| FileHolder::has_chunked_results(&entry.key, &entry.value).unwrap())
    };

    for index in 0..40 {
        catalog.add_page(QUEUE, index.into(), &range(1), true).await.unwrap();
        queue.record(index, end(false)).await;
    }
    assert!(!omits_results().await);

    catalog.merge(QUEUE, 2).await.unwrap();
    assert!(omits_results().await);

    queue.pass(11).await;
    assert!(!omits_results().await);
}
