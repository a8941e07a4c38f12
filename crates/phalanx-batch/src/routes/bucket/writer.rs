//! Delivers results to a bucket, by the rules of an output directory.
//!
//! No object is ever deleted or moved aside. So a strict batch overwrites only unchanged results, and an obsolete result
//! counts as a file that is not a result.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use phalanx_base::NodeId;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::s3::{Overwrite, S3Error, Terms, Written};
use phalanx_jobs::items::{BatchId, Content};

use super::calls::Buckets;
use super::claims::Claims;
use super::protocol::Request;
use super::sender::Sender;
use crate::model::in_place::{DirectoryReport, OtherFiles, SavedTotals, Unsaved};
use crate::model::route::Place;
use crate::model::s3::{KEY_BYTES_MAX, S3Url};
use crate::output::{Output, Rules, as_path, check_path, overtaken_reason};
use crate::reuse::Refresh;
use crate::routes::{
    Cluster, FoundWorker, Outputs, Problem, Protection, ResultWriter, Rival, Subject, Synced,
};

/// The number of files that are uploaded at once.
const FILES_IN_FLIGHT: usize = 16;

/// The length limit of a path in a message.
const SHOWN_PATH_BYTES_MAX: usize = 256;

/// Why a strict batch does not upload a result.
const PROTECTED: &str = "a strict batch replaces only unchanged results, and the object of that name is something else or cannot be read";

/// Why a retry or a scheduled run does not upload a result.
const OUTDATED: &str = "the object of that name is a result of a batch that was submitted later";

impl From<S3Error> for Problem {
    fn from(error: S3Error) -> Self {
        Self::Temporary(error.to_string())
    }
}

/// A session that saves results to a bucket. Its state is on the control node.
pub(in crate::routes) struct BucketWriter {
    sender: Sender,
    rules: Rules,
    /// The input prefixes below which no result may be written, because it could replace an input. An input prefix is
    /// omitted if the output prefix is nested in it, because its listing skips the output prefix.
    inputs: Vec<S3Url>,
    /// The reason to report if an upload is refused because it may not replace the existing object.
    keeping_reason: String,
    claims: Claims,
    /// The size of each object that this session has saved, if a later change would fail the batch.
    saved: SortedMap<String, u64>,
    unsaved: SortedMap<BatchId, Unsaved>,
    /// The indexes of the items with an unsaved file, since the last call of `save`.
    unsaved_items: Vec<u64>,
    totals: SavedTotals,
}

/// A file whose name has been claimed.
struct File {
    /// The item's number, counted from 1.
    item: u64,
    path: String,
    content: Content,
}

fn cannot_save(item: u64, path: &[u8], reason: &str) -> String {
    let path = as_path(&path[..path.len().min(SHOWN_PATH_BYTES_MAX)]);
    format!("cannot save {path:?} of item {item}: {reason}")
}

impl BucketWriter {
    /// Starts a session with a worker that can write to `url`.
    pub(in crate::routes) async fn open(
        cluster: &Cluster,
        subject: Subject,
        url: S3Url,
        avoid: &mut Vec<NodeId>,
    ) -> Result<Self, Problem> {
        let keys = subject.specs[0].s3().ok_or_else(|| "the batch has no bucket".to_owned())?.keys;
        let buckets = Buckets { cluster: cluster.clone(), keys };
        let request = Request::CheckWritable { prefix: url.prefix.clone() };
        let (worker, _) = buckets.call_any(&subject.specs, avoid, &url.bucket, request).await?;

        let mut inputs = Vec::new();
        for spec in &subject.specs {
            if let Place::Bucket(input) = spec.route().inputs
                && !url.is_inside(&input)
            {
                inputs.push(input);
            }
        }

        let rules = Rules::of(&subject.specs);
        let terms = Terms {
            overwrite: if rules.is_strict { Overwrite::Results } else { Overwrite::Anything },
            verifies: rules.is_strict || subject.specs.iter().any(|spec| spec.has::<Refresh>()),
            submitted_ms: subject.submitted_ms,
            // The runs of a schedule may overlap, and one may be overtaken in the middle of an upload.
            keeps_later_results: subject.is_scheduled,
            renews_until_ms: None,
        };
        Ok(Self {
            sender: Sender { buckets, subject, worker, url, terms },
            rules,
            inputs,
            keeping_reason: PROTECTED.to_owned(),
            claims: Claims::default(),
            saved: SortedMap::new(),
            unsaved: SortedMap::new(),
            unsaved_items: Vec::new(),
            totals: SavedTotals::default(),
        })
    }

    /// Claims the names of the files among `outputs`, and returns the files whose names were free.
    fn claim_all(&mut self, Outputs { batch, destination, outputs }: Outputs) -> Vec<File> {
        let mut files = Vec::new();
        for (index, output) in outputs {
            // A bucket cannot represent an empty directory.
            let Output::File { file, .. } = output else { continue };

            let item = index + 1;
            let path = destination.path_of(&file.path);
            match self.claim(item, &path) {
                Ok(path) => files.push(File { item, path, content: file.content }),
                Err(reason) => self.note_unsaved(batch, item, cannot_save(item, &path, &reason)),
            }
        }
        files
    }

    /// Reserves `path` for a file of the item with the number `item`, or returns why the file cannot be saved.
    fn claim(&mut self, item: u64, path: &[u8]) -> Result<String, String> {
        check_path(path).map_err(|error| error.to_string())?;
        let path = str::from_utf8(path).map_err(|_| "the name is not UTF-8, which S3 requires")?;

        let S3Url { bucket, prefix } = &self.sender.url;
        let key = format!("{prefix}{path}");
        if key.len() > KEY_BYTES_MAX {
            return Err(format!("its key would exceed {KEY_BYTES_MAX} bytes"));
        }
        if let Some(input) = self.inputs.iter().find(|input| input.contains(bucket, &key)) {
            return Err(format!("it would be among the inputs in {input}"));
        }

        self.claims.add(item, path).map(|()| path.to_owned())
    }

    fn note_unsaved(&mut self, batch: BatchId, item: u64, first: String) {
        self.unsaved_items.push(item - 1);
        self.unsaved.entry(batch).or_insert(Unsaved { count: 0, first }).count += 1;
    }

    async fn upload(&mut self, outputs: Outputs) -> Result<Vec<u64>, Problem> {
        let batch = outputs.batch;
        self.unsaved_items.clear();
        let files = self.claim_all(outputs);

        for (File { item, path, content }, outcome) in upload_all(&self.sender, files).await? {
            let outcome = outcome.and_then(|written| match written {
                Written::Kept => Err(cannot_save(item, path.as_bytes(), &self.keeping_reason)),
                Written::Outdated => Err(cannot_save(item, path.as_bytes(), OUTDATED)),
                written => Ok(written),
            });
            let written = match outcome {
                Ok(written) => written,
                Err(reason) => {
                    self.note_unsaved(batch, item, reason);
                    continue;
                }
            };

            self.totals = self.totals.with_file(content.size());
            self.totals.unchanged += u64::from(written == Written::Unchanged);
            self.totals.replaced += u64::from(matches!(written, Written::Replaced | Written::Superseded));
            self.totals.superseded += u64::from(written == Written::Superseded);
            if self.rules.forbids_other_files() {
                self.saved.insert(path, content.size());
            }
        }
        Ok(std::mem::take(&mut self.unsaved_items))
    }

    /// Lists the output prefix, and compares it with the results.
    async fn inspect(&mut self) -> Result<DirectoryReport, S3Error> {
        let Sender { buckets, worker, url, .. } = &self.sender;
        let example = |path: &str| format!("{url}{path}").into();
        let mut report = DirectoryReport { totals: self.totals, ..DirectoryReport::default() };

        let mut token = None;
        loop {
            let (files, next) = buckets.page(&worker.name, url, token).await?;
            for file in files {
                if self.saved.get(&file.path) == Some(&file.handle.size()) {
                    self.saved.remove(&file.path);
                }

                let is_hidden = file.path.split('/').any(|name| name.starts_with('.'));
                if is_hidden || file.is_directory() || self.claims.is_result(&file.path) {
                    continue;
                }
                let others = report
                    .others
                    .get_or_insert_with(|| OtherFiles { count: 0, example: example(&file.path) });
                others.count += 1;
                if others.count == OtherFiles::COUNTED_MAX {
                    return Ok(report);
                }
            }

            token = next;
            if token.is_none() {
                break;
            }
        }

        if let Some(first) = self.saved.keys().next() {
            report.changed = Some(OtherFiles { count: self.saved.len() as u64, example: example(first) });
        }
        Ok(report)
    }

    fn synced(&self, report: Option<DirectoryReport>) -> Synced {
        let unsaved = self.unsaved.iter().map(|(batch, unsaved)| (*batch, unsaved.clone()));
        Synced { unsaved: unsaved.collect(), report }
    }
}

/// Uploads files, several at a time. Returns for each the effect, or why the bucket can never have it.
async fn upload_all(
    sender: &Sender,
    files: Vec<File>,
) -> Result<Vec<(File, Result<Written, String>)>, S3Error> {
    let mut waiting = files.into_iter();
    let mut running = FuturesUnordered::new();
    let mut outcomes = Vec::new();
    let mut failure = None;

    // After a failure, the uploads in flight still end. If they were dropped, their parts would stay in the bucket.
    loop {
        while failure.is_none()
            && running.len() < FILES_IN_FLIGHT
            && let Some(file) = waiting.next()
        {
            running.push(async move { (sender.send(&file.path, &file.content).await, file) });
        }

        match running.next().await {
            Some((Ok(written), file)) => outcomes.push((file, Ok(written))),
            Some((Err(S3Error::InvalidObject(reason)), file)) => outcomes.push((file, Err(reason))),
            Some((Err(error), _)) => _ = failure.get_or_insert(error),
            None => return failure.map_or(Ok(outcomes), Err),
        }
    }
}

impl ResultWriter for BucketWriter {
    fn worker(&self) -> &FoundWorker {
        &self.sender.worker
    }

    // An object is durable as soon as it is written.
    fn sync_interval(&self) -> Duration {
        Duration::ZERO
    }

    fn save(&mut self, outputs: Outputs) -> BoxFuture<'_, Result<Vec<u64>, Problem>> {
        Box::pin(self.upload(outputs))
    }

    fn note_delivered(&mut self, outputs: Outputs) -> BoxFuture<'_, Result<(), Problem>> {
        for file in self.claim_all(outputs) {
            self.totals = self.totals.with_file(file.content.size());
        }
        Box::pin(async { Ok(()) })
    }

    fn protect(&mut self, protection: Protection) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async move {
            self.worker().check_protects(&protection)?;
            self.sender.terms.keeps_later_results = true;
            if let Some(later) = protection.overtaken_by {
                self.sender.terms.overwrite = Overwrite::Nothing;
                self.keeping_reason = overtaken_reason(&later);
            }
            Ok(())
        })
    }

    fn outdate(&mut self, rival: Rival) -> BoxFuture<'_, Result<(), Problem>> {
        self.sender.terms.renews_until_ms = Some(rival.submitted_ms);
        Box::pin(async { Ok(()) })
    }

    fn sync(&mut self) -> BoxFuture<'_, Result<Synced, Problem>> {
        Box::pin(async { Ok(self.synced(None)) })
    }

    fn finish(&mut self, _has_succeeded: bool) -> BoxFuture<'_, Result<Synced, Problem>> {
        Box::pin(async {
            let report = match self.inspect().await {
                Ok(report) => report,
                Err(error) if self.rules.forbids_other_files() => return Err(error.into()),
                // Credentials that may only write cannot list, and the listing would only give a note.
                Err(_) => DirectoryReport { totals: self.totals, ..DirectoryReport::default() },
            };
            Ok(self.synced(Some(report)))
        })
    }
}
