//! A launcher gets the same bytes by every route.

use std::io::{Read, Seek, Write};

use bytes::Bytes;
use phalanx_jobs::items::{
    BatchId, CHUNK_BYTES, Cause, Content, Item, ItemEnd, ItemFailure, ItemRun, Keeping,
};

use super::site::{Kind, Site};
use crate::model::in_place::ChangedInput;

const KINDS: [Kind; 3] = [Kind::Chunks, Kind::Shared, Kind::Bucket];
const BATCH: BatchId = BatchId(1);

/// Keeps `bytes` as a launcher keeps an output: most of it is in a file, and the rest in memory.
async fn keep(run: ItemRun, bytes: Bytes) -> ItemEnd {
    let (head, tail) = bytes.split_at(bytes.len() - bytes.len() / 10);
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(head).unwrap();

    let output = match run.keeper(Keeping::Synced) {
        Some(files) => files.keep(Some(&file), 0..head.len() as u64, tail).unwrap().unwrap(),
        None => Content::write(&*run.store, &bytes).await.unwrap(),
    };
    ItemEnd { output, ..ItemEnd::default() }
}

/// Runs an attempt of `batch` that outputs `bytes`.
pub(super) async fn produce(site: &Site, batch: BatchId, bytes: Bytes) -> Content {
    let end =
        site.attempt(batch, site.spec(false), Item::new(Vec::new(), None), |run| keep(run, bytes)).await;
    assert_eq!(end.failure, None);
    end.output
}

/// Returns an item whose input file has `bytes`.
async fn item_with(site: &Site, bytes: &Bytes) -> Item {
    if site.kind == Kind::Bucket {
        site.objects.write("in/a", bytes.clone());
        return Item::new(vec!["a".into()], None);
    }
    Item::new(vec!["a".into()], Some(produce(site, BATCH, bytes.clone()).await))
}

/// Reads the input as a stream and, if the route can, as a whole file. Returns it as the log.
async fn read_input(run: ItemRun) -> ItemEnd {
    let input = run.item.file.as_ref().unwrap();
    let streamed = match input.read(&*run.store).await {
        Ok(bytes) => bytes,
        Err(error) => return ItemFailure::new(Cause::Storage, &error.to_string()).into(),
    };

    let mut file = tempfile::tempfile().unwrap();
    if run.files.as_ref().is_some_and(|files| files.stage(input, &file).unwrap()) {
        let mut staged = Vec::new();
        file.rewind().unwrap();
        file.read_to_end(&mut staged).unwrap();
        assert!(staged == streamed);
    }
    ItemEnd { log: Content::Inline(streamed), ..ItemEnd::default() }
}

#[tokio::test]
async fn inputs_of_every_size_arrive_whole() {
    for kind in KINDS {
        for len in [0, 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1] {
            let site = Site::new(kind);
            let mut bytes = vec![0; len];
            fastrand::Rng::with_seed(1).fill(&mut bytes);
            let bytes = Bytes::from(bytes);

            let end = site.attempt(BATCH, site.spec(true), item_with(&site, &bytes).await, read_input).await;
            assert_eq!(end.failure, None, "{kind:?}, {len} bytes");
            assert!(end.log == Content::Inline(bytes), "{kind:?}, {len} bytes");
        }
    }
}

#[tokio::test]
async fn missing_input_fails_the_attempt() {
    let elsewhere = Bytes::from(vec![7; CHUNK_BYTES]);
    for kind in KINDS {
        let item = item_with(&Site::new(kind), &elsewhere).await;
        let site = Site::new(kind);

        let end = site.attempt(BATCH, site.spec(true), item, read_input).await;
        assert!(end.failure.is_some(), "{kind:?}");
    }
}

#[tokio::test]
async fn object_that_has_changed_since_its_listing_is_not_cached() {
    let site = Site::new(Kind::Bucket);
    let report_handle =
        |run: ItemRun| async { ItemEnd { log: run.item.file.unwrap(), ..ItemEnd::default() } };
    let item = item_with(&site, &"old".into()).await;
    let listed = site.attempt(BATCH, site.spec(true), item, report_handle).await.log;

    for (text, is_changed) in [("old", false), ("new", true)] {
        site.objects.write("in/a", text.into());
        let item = Item::new(vec!["a".into()], Some(listed.clone()));
        let end = site.attempt(BATCH, site.spec(true), item, read_input).await;

        assert_eq!(end.log, Content::Inline(text.into()));
        assert_eq!(end.fields.get::<ChangedInput>().unwrap().is_some(), is_changed);
    }
}
