//! The two versions of the job class, their handler, and the progress that it reports.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::ensure;
use phalanx::prelude::*;
use phalanx::{ClusterState, Json, Transaction};

const PAGE_TIME: Duration = Duration::from_millis(10);

job_class! {
    /// The class of the previous build. Keep it until its queue is empty.
    pub(super) struct OldReport = "report", version 1 { task: u32 => String, event: Progress, error: AnyError }
}

job_class! {
    /// The current class. With `Json`, an `Order` can gain optional fields without another version.
    pub(super) struct Report = "report", version 2 { task: Json<Order> => String, event: Progress, error: AnyError }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) pages: u32,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Progress {
    path: String,
    /// `None` once the attempt has ended.
    percent: Option<u32>,
}

/// The conversions by which one handler and one set of routes serve both versions.
pub(super) trait ReportClass: JobClass<Output = String, Event = Progress, Error = AnyError> {
    fn task(order: Order) -> Self::Task;
    fn order(task: Self::Task) -> Order;

    fn path(index: u64) -> String {
        format!("/v{}/{index}", Self::VERSION)
    }
}

impl ReportClass for OldReport {
    fn task(order: Order) -> u32 {
        order.pages
    }

    fn order(pages: u32) -> Order {
        Order { pages }
    }
}

impl ReportClass for Report {
    fn task(order: Order) -> Json<Order> {
        Json(order)
    }

    fn order(Json(order): Json<Order>) -> Order {
        order
    }
}

pub(super) async fn handle<C: ReportClass>(cx: TaskContext<C>, task: C::Task) -> Result<String, AnyError> {
    let path = C::path(cx.item().ok_or("a report must be an item of its queue")?.index);
    eprintln!("started {path}");
    let outcome = render(&cx, &path, C::order(task)).await;
    eprintln!("{} {path}", if outcome.is_ok() { "finished" } else { "gave up" });

    cx.emit(Progress { path, percent: None }).await?;
    Ok(outcome?)
}

async fn render<C: ReportClass>(
    cx: &TaskContext<C>,
    path: &str,
    Order { pages }: Order,
) -> anyhow::Result<String> {
    if pages == 0 {
        cx.no_retry();
        anyhow::bail!("a report needs at least one page");
    }

    for page in 0..pages {
        ensure!(!cx.is_stop_requested(), "stopped at page {page}");
        if page % 50 == 0 {
            let percent = u64::from(page) * 100 / u64::from(pages);
            cx.emit(Progress { path: path.to_owned(), percent: Some(percent.try_into()?) }).await?;
        }
        tokio::time::sleep(PAGE_TIME).await;
    }
    Ok(format!("{pages} pages"))
}

pub(super) fn progress_key(path: &str) -> String {
    format!("progress{path}")
}

/// Stores progress in the cluster state. Events reach only one control node, and any instance may be asked for them.
#[derive(Clone, Default)]
pub(super) struct ProgressRecorder(Arc<OnceLock<ClusterState>>);

impl ProgressRecorder {
    pub(super) fn attach(&self, state: ClusterState) {
        self.0.get_or_init(|| state);
    }
}

impl<C: ReportClass> EventHandler<C> for ProgressRecorder {
    type State = ();

    async fn event(&self, _: &EventContext, (): &mut (), Progress { path, percent }: Progress) {
        let Some(state) = self.0.get() else { return };
        let transaction = match percent {
            Some(percent) => Transaction::new().put(progress_key(&path), format!("{percent} %")),
            None => Transaction::new().delete(progress_key(&path)),
        };
        if let Err(error) = state.commit(transaction).await {
            eprintln!("cannot record the progress of {path}: {error}");
        }
    }
}
