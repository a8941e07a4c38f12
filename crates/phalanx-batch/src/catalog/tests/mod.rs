//! Tests of the catalog on a real control node that has no scheduler.

mod compaction;

use std::future::ready;

use futures_util::future::BoxFuture;
use phalanx_base::Role;
use phalanx_base::fields::UnknownField;
use phalanx_consensus::internal::RestoreRules;
use phalanx_data::{KnownSet, SetName};
use phalanx_jobs::WorkerHandle;
use phalanx_jobs::items::{Command, Content, Item, ItemEnd, NamedFile, Piece, Word};
use phalanx_jobs::wire::ClassId;
use phalanx_node::internal::Claimant;
use phalanx_node::internal::{ControlOptions, Running, Setup};
use phalanx_transport::Secret;
use test_kit::until;

use super::*;
use crate::model::backend::{Change, Filter, Start};
use crate::model::entry::{Halt, Phase};
use crate::model::pipeline::{StepPlan, plan_pipeline};
use crate::model::{BatchState, Items, Spec, Totals};

const ID: BatchId = BatchId(1);

struct NoData;

impl phalanx_data::Cluster for NoData {
    fn worker(&self, _: &NodeId) -> WorkerHandle {
        unreachable!("no batch has a data set")
    }

    fn set<'a>(&'a self, _: &'a SetName) -> BoxFuture<'a, Result<Option<Arc<KnownSet>>, String>> {
        Box::pin(ready(Ok(None)))
    }

    fn now_ms(&self) -> u64 {
        0
    }

    fn lot(&self) -> u64 {
        0
    }

    fn spawn(&self, _: BoxFuture<'static, ()>) {}
}

fn range(count: u64) -> Items {
    Items::Range { first: 0, step: 1, count, width: 0 }
}

async fn create(catalog: &Catalog, id: BatchId, name: &str, start: Option<Start>) -> Result<(), BatchError> {
    let spec = Spec::new(name.to_owned(), ClassId { name: "class".into(), version: 1 });
    catalog.create(id, &spec, ("ada", Claimant::User), &range(10), start).await
}

/// Starts a node with one open batch.
async fn start() -> (Arc<Running>, Catalog) {
    let setup = Setup::new("test".to_owned(), Secret::random().into(), "127.0.0.1:0");
    let node = setup.prepare(Role::Control).await.unwrap();
    let mut cx = ControlContext::new(node, ControlOptions::default(), Arc::new(|_, _, _| {})).unwrap();
    let files = Files::start(&mut cx, Arc::new(NoData));
    let (catalog, node) = (Catalog::start(&cx, files), cx.run().await);
    let open = Some(Start { is_open: true });
    until("the batch is created", async || create(&catalog, ID, "b", open).await.is_ok()).await;
    (node, catalog)
}

/// Returns the commit of successes with outputs of `bytes`, after `pages` pages.
fn commit(pages: u64, indexes: std::ops::Range<u64>, bytes: usize) -> Commit {
    let result = |index| ItemResult {
        index,
        attempt: 1,
        round: 0,
        is_final: true,
        worker: NodeId::new("worker").unwrap(),
        started_ms: 0,
        duration_us: 0,
        end: ItemEnd { output: Content::Inline(vec![0; bytes].into()), ..ItemEnd::default() },
    };
    let totals = Totals { succeeded: indexes.end, ..Totals::default() };
    let progress = Progress { pages, totals, ..Progress::default() };
    Commit { progress, results: indexes.map(result).collect(), checkpoint: None }
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_applies_once_and_only_under_the_latest_claim() {
    let (_node, catalog) = start().await;
    let old = catalog.claim(ID).await.unwrap().epoch;
    let checkpoint = Bytes::from(vec![1; 600_000]);
    let first = Commit { checkpoint: Some(checkpoint.clone()), ..commit(0, 0..7, 100_000) };
    for _ in 0..2 {
        assert_eq!(catalog.record(ID, old, &first).await.unwrap(), 4);
    }
    let claim = catalog.claim(ID).await.unwrap();
    assert!(claim.epoch > old && claim.checkpoint == Some((checkpoint, 4)));
    assert!(matches!(catalog.record(ID, old, &commit(4, 7..8, 0)).await, Err(CommitError::Deposed)));

    let (stored, mut cursor, mut indexes) = (catalog.get(ID).unwrap(), 0, Vec::new());
    while cursor < 4 {
        let (results, next) = catalog.scan(ID, &stored, cursor, Filter::Final).await.unwrap();
        indexes.extend(results.iter().map(|result| result.index));
        cursor = next;
    }
    assert!(indexes.into_iter().eq(0..7));
    for change in [Change::Cancel, Change::Remove] {
        catalog.change(ID, change).await.unwrap();
    }
    assert!(matches!(catalog.record(ID, claim.epoch, &commit(4, 7..8, 0)).await, Err(CommitError::Deposed)));
    assert_eq!(catalog.claim(ID).await.err().unwrap().kind(), BatchErrorKind::NotFound);

    let entries = catalog.0.state.local_entries(String::new()).await.unwrap();
    assert!(entries.iter().all(|entry| entry.key.starts_with("core/node-releases/")), "{entries:?}");
    assert_eq!(catalog.0.cache.contents.borrow().bytes, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_leaves_live_batches_alone_and_returns_removed_ones() {
    let (_node, catalog) = start().await;
    let (state, removed, successor) = (&catalog.0.state, BatchId(2), BatchId(3));
    create(&catalog, removed, "twin", None).await.unwrap();
    let (snapshot, _) =
        state.read_snapshot(state.start_save("test").await.unwrap(), |_, _| true).await.unwrap();
    assert_eq!(catalog.add_page(ID, 1, &range(5), true).await, Ok((10, false)));
    catalog.change(removed, Change::Remove).await.unwrap();
    create(&catalog, successor, "twin", Some(Start { is_open: false })).await.unwrap();
    let epoch = catalog.claim(ID).await.unwrap().epoch;

    let cursor =
        state.stage_snapshot(state.start_restore(None).unwrap(), &snapshot, |_, _| Ok(())).await.unwrap();
    let rules = RestoreRules { kept: vec!["batch-name/".to_owned()], live: vec!["batch/".to_owned()] };
    state.finish_restore(cursor, rules).await.unwrap();
    assert!(matches!(catalog.record(ID, epoch, &commit(0, 0..1, 0)).await, Err(CommitError::Deposed)));
    assert_eq!(catalog.get(ID).unwrap().entry.header.items, 15);
    for (index, first, count) in [(0, 0, 10), (9, 0, 10), (10, 10, 5), (14, 10, 5)] {
        assert_eq!(catalog.items(ID, index).await, Ok((first, range(count))));
    }
    assert_eq!(catalog.select(|entry| entry.header.spec.name == "twin").len(), 2);
    catalog.change(removed, Change::Remove).await.unwrap();
    assert_eq!(create(&catalog, removed, "twin", None).await.unwrap_err().kind(), BatchErrorKind::Conflict);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_is_refused_for_other_longer_or_shorter_input() {
    let (_node, catalog) = start().await;
    for (key, first, is_last) in [(1, 10, false), (2, 15, true)] {
        for is_repeated in [false, true] {
            assert_eq!(catalog.add_page(ID, key, &range(5), is_last).await, Ok((first, is_repeated)));
        }
        for (count, is_last) in [(6, is_last), (0, is_last), (5, !is_last)] {
            let error = catalog.add_page(ID, key, &range(count), is_last).await.unwrap_err();
            assert_eq!(error.kind(), BatchErrorKind::Conflict);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_of_a_later_format_does_not_look_removed() {
    let (_node, catalog) = start().await;
    until("the node has caught up", async || catalog.is_known()).await;
    catalog.0.state.commit(Transaction::new().put(child_key(ID, PROGRESS), vec![2, 0])).await.unwrap();
    catalog.catch_up().await.unwrap();
    assert!(!catalog.is_known());
    assert!(catalog.get(ID).unwrap_err().to_string().contains("upgrade this node"));
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_expire_after_whole_hours_without_a_change() {
    let (_node, catalog) = start().await;
    let (abandoned, cancelled) = (BatchId(2), BatchId(3));
    create(&catalog, abandoned, "abandoned", None).await.unwrap();
    create(&catalog, cancelled, "cancelled", Some(Start { is_open: false })).await.unwrap();
    catalog.change(cancelled, Change::Cancel).await.unwrap();
    for hour in 0..=7 * 24 {
        if hour == 10 {
            catalog.add_page(abandoned, 1, &range(1), true).await.unwrap();
        }
        // Two nodes that wait through the same hour count it once.
        catalog.count_hour(catalog.count_hour(ready(()))).await.unwrap();
        catalog.catch_up().await.unwrap();
        let exist = [ID, abandoned, cancelled].map(|id| catalog.get(id).is_ok());
        assert_eq!(exist, [true, hour < 34, hour < 7 * 24], "hour {hour}");
    }
}

/// Submits the pipeline `a`, `b` (each of `a`), `c` (after `a`) without starting it. Returns the IDs of the steps.
async fn submit_pipeline(catalog: &Catalog, id: BatchId) -> Vec<BatchId> {
    let step = |name: &str, after: &[&str], each: Option<&str>| {
        let words = vec![Word(vec![if after.is_empty() { Piece::In } else { Piece::Inputs }])];
        let mut spec = Spec::new(String::new(), ClassId { name: "process".into(), version: 1 });
        spec.template = postcard::to_vec(&Command { words, ..Command::default() }).unwrap().into();
        let after = after.iter().map(ToString::to_string).collect();
        StepPlan { name: name.to_owned(), after, each: each.map(Into::into), spec }
    };
    let steps = vec![step("a", &[], None), step("b", &[], Some("a")), step("c", &["a"], None)];
    let steps = plan_pipeline("p", id, steps).unwrap();
    let photo = Item::new(vec!["photo".into()], Some(Content::default()));
    let items = [Items::List(vec![photo, Item::default(), Item::default()]), range(0), range(1)];
    for ((step, spec), items) in steps.iter().zip(items) {
        assert!(catalog.change(id, Change::Start(Start { is_open: false })).await.is_err());
        catalog.create(*step, spec, ("ada", Claimant::User), &items, None).await.unwrap();
        catalog.catch_up().await.unwrap();
    }
    steps.into_iter().map(|(id, _)| id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_feeders_pass_on_each_file_once() {
    let ((_node, catalog), pipeline) = (start().await, BatchId(2));
    let [a, b, c] = submit_pipeline(&catalog, pipeline).await[..] else { panic!() };
    catalog.change(pipeline, Change::Start(Start { is_open: false })).await.unwrap();
    let mut results = commit(0, 0..3, 5);
    let file = |path: &'static str| NamedFile {
        path: path.into(),
        is_executable: false,
        content: Content::default(),
    };
    results.results[1].end.files = vec![file("x"), file("y/z")];
    catalog.record(a, catalog.claim(a).await.unwrap().epoch, &results).await.unwrap();
    catalog.catch_up().await.unwrap();
    for step in [b, b, c] {
        tokio::try_join!(catalog.feed(step), catalog.feed(step)).unwrap();
    }
    let header = catalog.get(b).unwrap().entry.header.clone();
    let (0, Items::List(items)) = catalog.items(b, 0).await.unwrap() else { panic!() };
    assert_eq!(Vec::from_iter(items.iter().map(|item| &item.values[0])), ["photo", "x", "y/z", "3"]);
    assert_eq!((header.items, header.is_open), (4, false));

    let report = catalog.get(c).unwrap().entry.clone();
    let list = catalog.fetch(c, report.header.spec.step.clone().unwrap().inputs.unwrap()).await.unwrap();
    let (mut rest, mut paths) = (&list[..], Vec::new());
    while !rest.is_empty() {
        let ((file, _), after) = postcard::take_from_bytes::<(NamedFile, u32)>(&rest[4..]).unwrap();
        paths.push(file.path);
        rest = after;
    }
    assert_eq!(paths, ["a/", "a/photo", "a/x", "a/y/z", "a/3"]);
    assert_eq!(report.state(), BatchState::Running);
}

#[tokio::test(flavor = "multi_thread")]
async fn step_gets_every_file_of_a_tree_and_halts_if_the_tree_is_lost() {
    for (holder, expected) in [(2, (1_500, None)), (9, (0, Some(Halt::Storage)))] {
        let ((_node, catalog), pipeline) = (start().await, BatchId(2));
        let [a, b, _] = submit_pipeline(&catalog, pipeline).await[..] else { panic!() };
        catalog.change(pipeline, Change::Start(Start { is_open: false })).await.unwrap();
        let file = |at| NamedFile {
            path: format!("{at:0200}").into(),
            is_executable: false,
            content: Content::default(),
        };
        let (mut results, store) = (commit(0, 0..1, 5), catalog.0.files.store(BatchId(holder), None));
        results.results[0]
            .end
            .set_files((0..1_500).map(|at| (file(at), 0)).collect(), &*store)
            .await
            .unwrap();
        catalog.record(a, catalog.claim(a).await.unwrap().epoch, &results).await.unwrap();
        catalog.catch_up().await.unwrap();
        catalog.feed(b).await.unwrap();
        let entry = &catalog.get(b).unwrap().entry;
        assert_eq!((entry.header.items, entry.gate.halt), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn template_is_hidden_and_outlives_its_runs() {
    let ((_node, catalog), template, run) = (start().await, BatchId(2), BatchId(3));
    submit_pipeline(&catalog, template).await;
    let apply = async |transaction, hours| {
        catalog.0.state.commit(transaction).await.unwrap();
        for _ in 0..hours {
            catalog.count_hour(ready(())).await.unwrap();
        }
        catalog.catch_up().await.unwrap();
    };
    assert!(catalog.hold_template(Transaction::new(), template, "eve").is_err());
    apply(catalog.hold_template(Transaction::new(), template, "ada").unwrap(), 26).await;
    assert!(catalog.change(template, Change::Remove).await.is_err());
    apply(
        catalog
            .instantiate(Transaction::new(), template, run, ("night", 0, ""), ("ada", Claimant::User))
            .await
            .unwrap(),
        0,
    )
    .await;
    assert_eq!(Vec::from_iter(catalog.groups(|_| true).iter().map(Group::name)), ["b", "night"]);

    apply(catalog.release_template(Transaction::new(), template), 3).await;
    let steps = catalog.group(run).unwrap().members;
    let states = steps.iter().map(|(_, stored)| stored.entry.state());
    assert!(states.eq([BatchState::Running, BatchState::Running, BatchState::Waiting]));
    assert_eq!(catalog.items(steps[2].0, 0).await, Ok((0, range(1))));
    for change in [Change::Cancel, Change::Remove] {
        catalog.change(run, change).await.unwrap();
    }
    apply(Transaction::new().put("unrelated", "x"), 2).await;
    assert_eq!(catalog.group(template).unwrap_err().kind(), BatchErrorKind::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_ends_only_after_its_time_without_a_renewal() {
    let (_node, catalog) = start().await;
    let (id, lease) = (BatchId(2), std::time::Duration::from_secs(3_600));
    let mut spec = Spec::new("leased".to_owned(), ClassId { name: "class".into(), version: 1 });
    spec.lease = Some(lease);
    catalog
        .create(id, &spec, ("ada", Claimant::User), &range(10), Some(Start { is_open: true }))
        .await
        .unwrap();
    catalog.catch_up().await.unwrap();
    let mut silences = catalog.count_tick(&Default::default()).await;
    for is_renewed in [true, false] {
        silences.values_mut().for_each(|(_, silence)| *silence = lease);
        if is_renewed {
            catalog.renew(id).await.unwrap();
        }
        catalog.catch_up().await.unwrap();
        silences = catalog.count_tick(&silences).await;
        catalog.catch_up().await.unwrap();
        assert_eq!(catalog.get(id).is_ok(), is_renewed);
    }
    assert_eq!(catalog.renew(id).await.unwrap_err().kind(), BatchErrorKind::NotFound);
    assert!(catalog.get(ID).is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_optional_fields_are_kept_and_critical_ones_refused() {
    let (_node, catalog) = start().await;
    catalog.catch_up().await.unwrap();
    let stored = catalog.get(ID).unwrap();
    let mut fields = stored.settings_fields.clone();
    let store = async |value| {
        catalog.0.state.commit(Transaction::new().put(child_key(ID, layout::SETTINGS), value)).await.unwrap();
        catalog.catch_up().await.unwrap();
    };
    fields.set(&UnknownField::<false>).unwrap();
    store(encode(&(stored.settings, &fields))).await;
    catalog.change(ID, Change::Pause).await.unwrap();

    let mut commit = commit(0, 0..3, 0);
    commit.results[1].end.fields.set(&UnknownField::<false>).unwrap();
    catalog.record(ID, catalog.claim(ID).await.unwrap().epoch, &commit).await.unwrap();
    catalog.catch_up().await.unwrap();
    let paused = catalog.get(ID).unwrap();
    assert_eq!((paused.settings.phase, &paused.settings_fields), (Phase::Paused, &fields));
    for filter in [Filter::Final, Filter::Timings] {
        assert_eq!(catalog.scan(ID, &paused, 0, filter).await.unwrap().0, commit.results);
        // Everyone may read timings, and an unknown field may hold an item's output.
        commit.results[1].end.fields = Default::default();
    }

    fields.set(&UnknownField::<true>).unwrap();
    store(encode(&(stored.settings, &fields))).await;
    assert!(!catalog.is_known());
    assert!(catalog.get(ID).unwrap_err().to_string().contains("upgrade this node"));
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_that_lost_items_in_a_merge_fails_even_after_the_conflict_is_dismissed() {
    let (_node, catalog) = start().await;
    let state = &catalog.0.state;
    catalog.add_page(ID, 1, &range(5), true).await.unwrap();
    catalog.change(ID, Change::Close).await.unwrap();
    catalog.record(ID, catalog.claim(ID).await.unwrap().epoch, &commit(0, 0..15, 0)).await.unwrap();
    let state_after = async |transaction| {
        state.commit(transaction).await.unwrap();
        catalog.update().await.unwrap();
        catalog.get(ID).unwrap().entry.state()
    };
    let keys = state.local_entries(layout::root_key(ID)).await.unwrap().into_iter();
    let same_items =
        keys.fold(Transaction::new(), |all, it| all.put(format!("conflict/7/{}", it.key), it.value));
    assert_eq!(state_after(same_items).await, BatchState::Succeeded);
    let added = format!("conflict/7/{}{:032x}", child_key(ID, layout::ADDED), 2);
    assert_eq!(
        state_after(Transaction::new().put(added, encode(&(15u64, [0u8; 32])))).await,
        BatchState::Failed
    );
    let (_, loss) = ItemLoss::all(state).await.unwrap().pop_first().unwrap();
    assert_eq!(
        state_after(loss.persist(Transaction::new().delete_prefix("conflict/"))).await,
        BatchState::Failed
    );
    assert_eq!(catalog.change(ID, Change::Retry(0)).await.unwrap_err().kind(), BatchErrorKind::Conflict);
}

impl Catalog {
    /// Adds one page. Returns the index of its first item, and whether the key had added it before.
    async fn add_page(
        &self,
        id: BatchId,
        key: u128,
        items: &Items,
        is_last: bool,
    ) -> Result<(u64, bool), BatchError> {
        let added = self.add(id, &[NewItems::page(key, items.clone(), is_last)]).await?.remove(0)?;
        Ok((added.first, added.is_repeated))
    }
}
