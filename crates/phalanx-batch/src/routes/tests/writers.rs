//! Every destination follows the same rules for a strict batch.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use phalanx_base::release::Release;
use phalanx_jobs::items::{BatchId, CHUNK_BYTES, NamedFile};

use super::attempts::produce;
use super::site::{Kind, Site};
use crate::model::options::{Strict, TrackedOutput};
use crate::output::{Destination, FindingKind, Output, Rules};
use crate::routes::{Cluster, Outputs, Protection, ResultWriter, Rival, Subject, Synced, open_writer};

fn sites() -> [Arc<Site>; 2] {
    [Kind::Shared, Kind::Bucket].map(Site::new)
}

/// A session of a strict batch.
struct Delivery {
    site: Arc<Site>,
    batch: BatchId,
    rules: Rules,
    writer: Box<dyn ResultWriter>,
    items: u64,
    unsaved_items: Vec<u64>,
}

/// How a delivery has ended.
#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Success,
    Unsaved(Vec<u64>),
    Replaced,
    Changed,
    Others,
}

impl Delivery {
    async fn open(site: &Arc<Site>, batch: BatchId) -> Self {
        let mut spec = site.spec(false);
        spec.fields.set(&Strict).unwrap();
        spec.fields.set(&TrackedOutput { identity: Some([1; 16]) }).unwrap();
        let rules = Rules::of([&spec]);

        let cluster: Cluster = site.clone();
        let subject = Subject { id: batch, specs: vec![spec], is_scheduled: false, submitted_ms: batch.0 };
        let writer = open_writer(&cluster, subject, &mut Vec::new()).await.unwrap();
        Self { site: site.clone(), batch, rules, writer, items: 0, unsaved_items: Vec::new() }
    }

    /// Runs an item for each file, and returns their outputs.
    async fn outputs(&mut self, files: &[(&'static str, &str)]) -> Outputs {
        let mut outputs = Vec::new();
        for (path, text) in files {
            let content = produce(&self.site, self.batch, Bytes::copy_from_slice(text.as_bytes())).await;
            let file = NamedFile { path: (*path).into(), is_executable: false, content };
            outputs.push((self.items, Output::File { file, age: None, is_private: false }));
            self.items += 1;
        }
        Outputs { batch: self.batch, destination: Destination::Top, outputs }
    }

    async fn save(mut self, files: &[(&'static str, &str)]) -> Self {
        let outputs = self.outputs(files).await;
        self.unsaved_items.extend(self.writer.save(outputs).await.unwrap());
        self
    }

    async fn finish(mut self) -> Ending {
        let Synced { unsaved, report } = self.writer.finish(true).await.unwrap();
        if let Some((_, unsaved)) = unsaved.first() {
            assert_eq!(unsaved.count, self.unsaved_items.len() as u64);
            return Ending::Unsaved(self.unsaved_items);
        }
        match report.unwrap().failure(self.rules) {
            None => Ending::Success,
            Some(FindingKind::Replaced(_)) => Ending::Replaced,
            Some(FindingKind::Changed(_)) => Ending::Changed,
            Some(FindingKind::Others(_)) => Ending::Others,
        }
    }
}

fn protection(hours: u64, overtaken_by: Option<&str>) -> Protection {
    Protection { age: Duration::from_secs(hours * 3_600), overtaken_by: overtaken_by.map(str::to_owned) }
}

async fn deliver(site: &Arc<Site>, batch: BatchId, files: &[(&'static str, &str)]) -> Ending {
    Delivery::open(site, batch).await.save(files).await.finish().await
}

#[tokio::test]
async fn later_run_replaces_earlier_results() {
    let large = "x".repeat(4 * CHUNK_BYTES + 1);
    for site in sites() {
        assert_eq!(
            deliver(&site, BatchId(1), &[("a", "1"), ("sub/b", "1"), ("c", "")]).await,
            Ending::Success
        );
        assert_eq!(
            deliver(&site, BatchId(2), &[("a", "1"), ("sub/b", &large), ("c", "")]).await,
            Ending::Success
        );

        assert_eq!(site.read("a").unwrap(), "1");
        assert!(site.read("sub/b").unwrap() == large);
        assert_eq!(site.read("c").unwrap(), "");
    }
}

#[tokio::test]
async fn first_item_keeps_a_contested_name() {
    for site in sites() {
        let files = [("a", "first"), ("a", "second"), ("a/b", "third")];
        assert_eq!(deliver(&site, BatchId(1), &files).await, Ending::Unsaved(vec![1, 2]), "{:?}", site.kind);
        assert_eq!(site.read("a").unwrap(), "first");
    }
}

#[tokio::test]
async fn foreign_file_stays_and_fails_the_batch() {
    for site in sites() {
        site.edit(".hidden", Some("mine"));
        assert_eq!(deliver(&site, BatchId(1), &[("a", "1")]).await, Ending::Success);

        site.edit("notes", Some("mine"));
        assert_eq!(deliver(&site, BatchId(2), &[("a", "2")]).await, Ending::Others);
        assert_eq!(site.read("notes").unwrap(), "mine");
    }
}

#[tokio::test]
async fn edited_result_is_not_lost() {
    for site in sites() {
        deliver(&site, BatchId(1), &[("a", "1")]).await;
        site.edit("a", Some("corrected"));
        let ending = deliver(&site, BatchId(2), &[("a", "2")]).await;

        let (expected, kept_as) = match site.kind {
            Kind::Bucket => (Ending::Unsaved(vec![0]), "a"),
            _ => (Ending::Replaced, ".replaced/a"),
        };
        assert_eq!(ending, expected);
        assert_eq!(site.read(kept_as).unwrap(), "corrected");
    }
}

#[tokio::test]
async fn obsolete_result_is_moved_aside_or_fails_the_batch() {
    for site in sites() {
        deliver(&site, BatchId(1), &[("a", "1"), ("b", "1")]).await;
        let ending = deliver(&site, BatchId(2), &[("a", "2")]).await;

        let (expected, kept_as) = match site.kind {
            Kind::Bucket => (Ending::Others, "b"),
            _ => (Ending::Success, ".replaced/b"),
        };
        assert_eq!(ending, expected);
        assert_eq!(site.read(kept_as).unwrap(), "1");
    }
}

#[tokio::test]
async fn result_that_vanishes_during_the_run_fails_the_batch() {
    for site in sites() {
        let delivery = Delivery::open(&site, BatchId(1)).await.save(&[("a", "1"), ("b", "1")]).await;
        site.edit("a", None);
        assert_eq!(delivery.finish().await, Ending::Changed, "{:?}", site.kind);
    }
}

#[tokio::test]
async fn delivered_results_are_left_as_they_are() {
    let files = [("edited", "1"), ("deleted", "1"), ("kept", "1")];
    for site in sites() {
        deliver(&site, BatchId(1), &files).await;
        site.edit("edited", Some("corrected"));
        site.edit("deleted", None);

        let mut retry = Delivery::open(&site, BatchId(1)).await;
        let delivered = retry.outputs(&files).await;
        retry.writer.note_delivered(delivered).await.unwrap();
        assert_eq!(retry.save(&[("new", "1")]).await.finish().await, Ending::Success, "{:?}", site.kind);

        let found = ["edited", "deleted", "kept", "new"].map(|name| site.read(name));
        assert_eq!(found, [Some("corrected".into()), None, Some("1".into()), Some("1".into())]);
    }
}

#[tokio::test]
async fn overtaken_batch_only_fills_free_names() {
    for site in sites() {
        deliver(&site, BatchId(2), &[("a", "newer"), ("b", "newer"), ("same", "1")]).await;

        let mut retry = Delivery::open(&site, BatchId(1)).await;
        retry.writer.protect(protection(1, Some("later"))).await.unwrap();
        let retry = retry.save(&[("a", "older"), ("free", "older"), ("same", "1")]).await;
        assert_eq!(retry.finish().await, Ending::Unsaved(vec![0]), "{:?}", site.kind);

        assert_eq!(["a", "b", "free"].map(|name| site.read(name).unwrap()), ["newer", "newer", "older"]);
    }
}

#[tokio::test]
async fn retry_replaces_only_the_results_from_before_its_submission() {
    for site in sites() {
        deliver(&site, BatchId(1), &[("a", "sunday"), ("b", "sunday")]).await;
        if site.kind == Kind::Shared {
            let file = std::fs::File::options().write(true).open(site.path("b")).unwrap();
            file.set_modified(UNIX_EPOCH).unwrap();
        }
        Delivery::open(&site, BatchId(3))
            .await
            .save(&[("a", "tuesday")])
            .await
            .writer
            .finish(false)
            .await
            .unwrap();

        let mut retry = Delivery::open(&site, BatchId(2)).await;
        retry.writer.protect(protection(1, None)).await.unwrap();
        let retry = retry.save(&[("a", "monday"), ("b", "monday")]).await;
        assert_eq!(retry.finish().await, Ending::Unsaved(vec![0]), "{:?}", site.kind);

        assert_eq!(["a", "b"].map(|name| site.read(name).unwrap()), ["tuesday", "monday"]);
    }
}

#[tokio::test]
async fn retry_keeps_an_old_file_that_a_later_run_has_found_up_to_date() {
    for site in sites() {
        deliver(&site, BatchId(1), &[("a", "sunday"), ("b", "sunday")]).await;
        if site.kind == Kind::Shared {
            for name in ["a", "b"] {
                let file = std::fs::File::options().write(true).open(site.path(name)).unwrap();
                file.set_modified(UNIX_EPOCH).unwrap();
            }
        }

        let monday = protection(1, None);
        let mut tuesday = Delivery::open(&site, BatchId(3)).await;
        tuesday.writer.outdate(Rival { submitted_ms: 2, age: monday.age }).await.unwrap();
        let synced = tuesday.save(&[("a", "sunday")]).await.writer.finish(false).await.unwrap();
        assert_eq!(synced.report.unwrap().totals.unchanged, 1);

        let mut retry = Delivery::open(&site, BatchId(2)).await;
        retry.writer.protect(monday).await.unwrap();
        let retry = retry.save(&[("a", "monday"), ("b", "monday")]).await;
        assert_eq!(retry.finish().await, Ending::Unsaved(vec![0]), "{:?}", site.kind);

        assert_eq!(["a", "b"].map(|name| site.read(name).unwrap()), ["sunday", "monday"]);
    }
}

#[tokio::test]
async fn later_run_wins_in_either_order_of_two_retries() {
    let monday = (BatchId(1), 48, "monday");
    let tuesday = (BatchId(2), 24, "tuesday");
    for order in [[monday, tuesday], [tuesday, monday]] {
        for site in sites() {
            let label =
                rustix::fs::setxattr(site.path(""), "user.test", b"", rustix::fs::XattrFlags::empty());
            if site.kind == Kind::Shared && label.is_err() {
                eprintln!("skipped: the temporary directory has no extended attributes");
                continue;
            }

            for (batch, hours, text) in order {
                let mut retry = Delivery::open(&site, batch).await;
                retry.writer.protect(protection(hours, None)).await.unwrap();
                retry.save(&[("a", text)]).await.finish().await;
            }
            assert_eq!(site.read("a").unwrap(), "tuesday", "{:?}", site.kind);
        }
    }
}

#[tokio::test]
async fn released_worker_delivers_unless_the_batch_is_overtaken() {
    for site in sites() {
        *site.release.lock().unwrap() = Release::parse("0.1.15").unwrap();
        assert_eq!(deliver(&site, BatchId(1), &[("a", "1")]).await, Ending::Success);
        assert_eq!(deliver(&site, BatchId(2), &[("a", "2")]).await, Ending::Success);

        let mut retry = Delivery::open(&site, BatchId(1)).await;
        let problem = retry.writer.protect(protection(1, Some("later"))).await.unwrap_err();
        assert!(problem.to_string().contains("upgrade it"), "{problem}");
    }
}
