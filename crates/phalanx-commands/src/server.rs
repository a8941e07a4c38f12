//! Submits the forms that a server has received. Nothing here has [`LocalAccess`](crate::staging::definition::LocalAccess).

use std::sync::{Arc, Mutex, PoisonError};

use phalanx_base::Entropy;
use phalanx_batch::internal::{Items, Start, Status, Written};
use phalanx_batch::{BatchError, Batches, ScheduleStatus};
use phalanx_jobs::items::BatchId;
use phalanx_transport::SystemEntropy;
use tokio::sync::Semaphore;

use crate::error::invalid;
use crate::form::{BatchForm, FormError, ItemValues};
use crate::staging::definition::Definition;
use crate::staging::part::{Part, expand_command};
use crate::staging::schedule::Template;
use crate::staging::source::Source;
use crate::staging::submission::{Appender, submit};
use crate::staging::uplink::Uplink;
use crate::staging::warnings::WarningSink;
use crate::thread::on_thread;

/// The limit on concurrent requests. Each takes a blocking thread, which an outage can hold for minutes.
static THREADS: Semaphore = Semaphore::const_new(64);

/// The outcome of a request, and its distinct warnings.
type Outcome<T> = Result<(T, Vec<String>), BatchError>;

pub struct Submitted {
    pub name: String,
    /// The ID, or `None` after a dry run.
    pub id: Option<BatchId>,
    pub items: u64,
}

/// Submits a batch or pipeline, or only checks it in a dry run.
pub async fn submit_batch(batches: Batches, form: BatchForm) -> Outcome<Submitted> {
    with_warnings(move |warnings| async move {
        let id = BatchId(SystemEntropy::new().bits64());
        let name = form.name.clone().unwrap_or_else(|| format!("batch-{:08x}", id.0 >> 32));
        let definition = Definition::of_request(form, warnings.clone())?;
        let parts = definition.prepare(&name, id, None).await?;
        if definition.form.dry_run {
            return Ok(Submitted { name, id: None, items: check(&batches, &warnings, parts).await? });
        }

        let start = Start { is_open: definition.form.open };
        Ok(Submitted {
            name,
            id: Some(id),
            items: submit(&batches, &warnings, id, parts, Some(start)).await?,
        })
    })
    .await
}

/// Creates or updates a schedule. A dry run only checks it, and returns `None`.
pub async fn apply_schedule(batches: Batches, form: BatchForm) -> Outcome<Option<ScheduleStatus>> {
    with_warnings(move |warnings| async move {
        let definition = Definition::of_request(form, warnings.clone())?;
        let template = Template::prepare(&definition, None).await?;
        if definition.form.dry_run {
            return check(&batches, &warnings, template.parts).await.map(|_| None);
        }
        template.apply(&batches, &warnings).await.map(Some)
    })
    .await
}

/// Adds a range or a list of items to a queue.
pub async fn add_items(
    batches: Batches,
    queue: Status,
    range: Option<String>,
    rows: Vec<ItemValues>,
    key: Option<String>,
) -> Outcome<Written> {
    with_warnings(move |warnings| async move {
        let source = match range {
            Some(range) => {
                Source::of_range(&range, &warnings).map_err(|error| FormError::new("range", error))
            }
            None => Source::of_rows(&rows),
        };

        let mut appender = Appender::new(Uplink::new(&batches), &warnings, &queue, key.as_deref());
        appender.append(source.map_err(invalid)?, None, true).await?;
        Ok(appender.written())
    })
    .await
}

/// Checks that the cluster would accept the parts, and returns the number of their items.
async fn check(batches: &Batches, warnings: &WarningSink, parts: Vec<Part>) -> Result<u64, BatchError> {
    let mut count = 0_u64;
    for mut part in parts {
        part.check(batches, warnings).await?;

        let mut index = 0;
        while let Some(items) = part.source.pages.next().await? {
            // The numbers of a range are alike, and may be far too many.
            let checked = if let Items::Range { .. } = items { 1 } else { items.count() };
            for item in (0..checked).map_while(|offset| items.get(offset)) {
                expand_command(&part.spec, &part.command, index, &item)?;
                index += 1;
            }
            count = count.saturating_add(items.count());
        }
    }
    Ok(count)
}

async fn with_warnings<T: Send + 'static, F: Future<Output = Result<T, BatchError>>>(
    work: impl FnOnce(WarningSink) -> F + Send + 'static,
) -> Outcome<T> {
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let collected = warnings.clone();
    let sink = WarningSink::new(move |text| {
        let mut collected = collected.lock().unwrap_or_else(PoisonError::into_inner);
        if collected.iter().all(|known| known != text) {
            collected.push(text.to_owned());
        }
    });

    let _permit = THREADS.acquire().await;
    let value = on_thread(move || work(sink)).await?;
    Ok((value, warnings.lock().unwrap_or_else(PoisonError::into_inner).clone()))
}
