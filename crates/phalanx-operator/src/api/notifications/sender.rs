//! The task that records and delivers notices. It runs on every control node that has a notification program.
//!
//! The task has three loops: one records the notices of batches, one records those of findings, and one delivers notices.
//! They run concurrently, so that notices are still recorded while the program hangs during a delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, pending};
use phalanx::Control;
use tokio::time::{Instant, sleep};

use super::ledger::{DeliveryError, Ledger, Message, Subject, causes, subjects};
use super::{now_ms, read, resolve_conflicts, update, write};
use crate::api::Context;
use crate::api::cluster::{FindingView, gather};
use crate::api::schedules::ListSchedules;
use crate::api::topics::live_controls;
use crate::forms::ApiError;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(60);

/// How long a finding must last before it is reported.
const FINDING_TIME: Duration = Duration::from_secs(5 * 60);

/// The delay after a notice's first failure, and the limit up to which it doubles.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);

type Program = Box<dyn Fn(Message) -> BoxFuture<'static, Result<(), DeliveryError>> + Send + Sync>;

struct Sender {
    control: Control,
    cx: Context,
    program: Program,
}

/// Records and delivers notices while this node is the sender, and takes over that role when necessary. `cx` must have the
/// role `admin`.
pub fn send_notices(control: Control, cx: Context, program: Program) -> BoxFuture<'static, !> {
    Box::pin(async move {
        let sender = Sender { control, cx, program };
        tokio::select! {
            biased;
            never = resolve_conflicts(&sender.control).then(|()| pending()) => never,
            never = sender.record_ends() => never,
            never = sender.record_findings() => never,
            never = sender.deliver() => never,
        }
    })
}

impl Sender {
    /// Returns the ledger in the local replica, if this node is its sender.
    async fn own_ledger(&self) -> Option<Ledger> {
        let (ledger, _) = read(&self.control).await.ok()??;
        (ledger.sender == *self.control.id()).then_some(ledger)
    }

    async fn record_ends(&self) -> ! {
        let mut usable_at = Instant::now();
        // The start of the outage that has been reported, in Unix milliseconds.
        let mut reported = None;
        let mut usable_ms = now_ms(&self.control);
        loop {
            // While the cluster state accepts no changes, a notice about that outage cannot be added to the ledger. Every
            // node therefore tracks the outage in memory, and passes the notice directly to its program.
            match (self.record_once().await, reported) {
                (Ok(()), _) => {
                    usable_at = Instant::now();
                    usable_ms = now_ms(&self.control);
                    let text = "The cluster state accepts changes again.";
                    if let Some(start_ms) = reported
                        && self.report_outage(start_ms, "finding-cleared", text).await
                    {
                        reported = None;
                    }
                }
                (Err(error), None) if usable_at.elapsed() >= FINDING_TIME => {
                    let text =
                        format!("{} cannot change the cluster state: {}", self.control.id(), error.message);
                    reported = self.report_outage(usable_ms, "finding", &text).await.then_some(usable_ms);
                }
                (Err(error), _) => tracing::debug!(error = error.message, "cannot record notices; retrying"),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Passes a notice about the outage that began at `start_ms` directly to the program. Returns whether it was delivered.
    async fn report_outage(&self, start_ms: u64, kind: &str, text: &str) -> bool {
        let id = format!("{kind}-{start_ms}-{}", self.control.id());
        let delivery = (self.program)(Message::new(id, kind, "state-not-writable", &[text])).await;
        if let Err(error) = &delivery {
            tracing::warn!(error = error.details, "cannot deliver a notice; retrying");
            sleep(DIAGNOSIS_INTERVAL).await;
        }
        delivery.is_ok()
    }

    /// Creates the ledger if there is none. Otherwise renews or takes over the claim if that is due. If this node is then
    /// the sender, adds the notices for batches that have ended, and the daily notice.
    async fn record_once(&self) -> Result<(), ApiError> {
        let control = &self.control;
        let node = control.id();
        control.consensus().catch_up().await?;
        let Some((ledger, _)) = read(control).await? else {
            let ledger = Ledger::new(node.clone(), now_ms(control), &control.batch_ends().await?);
            return write(control, &ledger, None).await.map(drop);
        };

        let live = if ledger.sender == *node { Vec::new() } else { live_controls(self.cx.status().await?) };
        let claim = |ledger: &mut Ledger| ledger.claim(node, live.contains(&ledger.sender), now_ms(control));
        if !claim(&mut ledger.clone()) {
            return Ok(());
        }

        let ends = control.batch_ends().await?;
        let record = |current: &mut Ledger| {
            if current.sender == ledger.sender && claim(current) {
                current.add_ends(&ends);
                current.add_alive(control.cluster_name(), now_ms(control));
            }
        };
        update(control, record).await.map(drop)
    }

    async fn record_findings(&self) -> ! {
        let mut first_seen = BTreeMap::new();
        loop {
            sleep(DIAGNOSIS_INTERVAL).await;
            // Keep `first_seen` while another node is the sender. If the programs of all nodes fail, the claim keeps moving
            // between the nodes, and no finding would otherwise last long enough to be reported.
            if self.own_ledger().await.is_some()
                && let Err(error) = Box::pin(self.diagnose(&mut first_seen)).await
            {
                tracing::debug!(error = error.message, "cannot diagnose the cluster for notices");
            }
        }
    }

    async fn diagnose(&self, first_seen: &mut BTreeMap<Subject, Instant>) -> Result<(), ApiError> {
        let mut facts = gather(&self.cx).await?;
        // Omit the finding that the notification program fails, because its notice could be delivered only after the
        // problem has cleared.
        facts.notification_error = None;

        // Omit the finding about a schedule whose latest run failed, because the batch of that run causes its own notice.
        let schedules = self.cx.invoke(ListSchedules::default()).await.unwrap_or_default();
        facts.schedule_problems.retain(|[name, kind, ..]| {
            let runs = schedules.iter().filter(|it| it.name == *name).flat_map(|it| &it.runs);
            let mut conclusive = runs.filter(|run| run.outcome == "failed" || run.outcome == "succeeded");
            let has_failed =
                conclusive.next().is_some_and(|run| run.outcome == "failed" && run.batch.is_some());
            !(kind == "failed" && has_failed)
        });

        let findings = causes(FindingView::all(&facts));
        let current = BTreeSet::from_iter(findings.iter().flat_map(subjects));
        // An incomplete diagnosis does not show that a finding has cleared.
        let is_complete = facts.unchecked.is_none() && facts.silent.is_empty();
        first_seen.retain(|subject, _| !is_complete || current.contains(subject));

        let mut lasting = BTreeSet::new();
        for subject in &current {
            if first_seen.entry(subject.clone()).or_insert_with(Instant::now).elapsed() >= FINDING_TIME {
                lasting.insert(subject.clone());
            }
        }

        let now = now_ms(&self.control);
        let record = |ledger: &mut Ledger| {
            ledger.add_findings(&findings, &lasting, now);
            if is_complete {
                ledger.clear_findings(&current, now);
            }
        };
        update(&self.control, record).await.map(drop)
    }

    async fn deliver(&self) -> ! {
        // The time of each failed notice's next attempt, and its backoff.
        let mut retries = BTreeMap::<String, (Instant, Duration)>::new();
        loop {
            let Some(ledger) = self.own_ledger().await else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            retries.retain(|id, _| ledger.pending.iter().any(|it| it.message.id == *id));

            // Notices that have not failed yet come first, so that a notice for which the program always fails does not
            // delay others.
            let due_at = |message: &Message| retries.get(&message.id).map(|(due_at, _)| *due_at);
            let next = ledger.deliverable().into_iter().min_by_key(due_at);
            let Some(message) = next.filter(|it| due_at(it).is_none_or(|due_at| due_at <= Instant::now()))
            else {
                sleep(POLL_INTERVAL).await;
                continue;
            };

            let id = message.id.clone();
            let error = (self.program)(message).await.err();
            if let Some(error) = &error {
                tracing::warn!(notice = id, error = error.details, "cannot deliver a notice; retrying");
                let backoff = retries.get(&id).map_or(BACKOFF_MIN, |(_, last)| BACKOFF_MAX.min(2 * *last));
                retries.insert(id.clone(), (Instant::now() + backoff, backoff));
            }
            self.record_delivery(&id, error.as_ref()).await;
        }
    }

    /// Removes a delivered notice from the ledger, or records its `error`. Retries until the write succeeds, so that a node
    /// without a quorum does not deliver the same notice over and over.
    async fn record_delivery(&self, id: &str, error: Option<&DeliveryError>) {
        let record = |ledger: &mut Ledger| match ledger.pending.iter_mut().find(|it| it.message.id == id) {
            Some(pending) if error.is_some() => pending.error = error.cloned(),
            _ => ledger.remove(id),
        };
        while update(&self.control, record).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
        // The local replica may not have the commit yet.
        let _ = self.control.consensus().catch_up().await;
    }
}
