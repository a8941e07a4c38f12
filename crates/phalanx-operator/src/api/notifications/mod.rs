//! Sends *notices*: messages about batches that have ended, and about *findings* that persist. A finding is a problem that
//! `phalanx doctor` reports. A notification program on a control node delivers each notice at least once.
//!
//! The undelivered notices are in the *ledger*, which is stored under one key of the cluster state. One control node at a
//! time, the *sender*, adds notices to the ledger, and removes each once it is delivered.

mod ledger;
mod sender;

use std::time::Duration;

use phalanx::OperatorRole::Admin;
use phalanx::{Control, StateError, Transaction};
use phalanx_consensus::internal::{LosingVersion, View};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::ledger::Ledger;
pub use self::ledger::{DeliveryError, Message};
pub use self::sender::send_notices;
use super::{ApiOperation, Context, Entry, Spec};
use crate::forms::{ApiError, Code};
use crate::notice_sender::{FORMAT, KEY, NO_SENDER};

pub(super) const OPERATIONS: &[Entry] = &[Entry::of::<TestNotifications>()];

/// The root key of the ledger, which names the sender. A state without epochs keeps a version that loses a merge only if
/// its root differs.
const ROOT: &str = "notices";

/// How long a test waits for the program, and the interval at which it looks for the outcome.
const TEST_TIMEOUT: Duration = Duration::from_secs(80);
const TEST_POLL_INTERVAL: Duration = Duration::from_millis(200);

fn now_ms(control: &Control) -> u64 {
    control.certificates().cluster_time_ms()
}

fn encode(ledger: &Ledger) -> Vec<u8> {
    postcard::serialize_with_flavor(ledger, vec![FORMAT]).expect("numbers and strings always encode")
}

fn decode(value: &[u8]) -> Option<Ledger> {
    postcard::from_bytes(value.strip_prefix(&[FORMAT])?).ok()
}

/// Adds every ledger that loses a merge of the cluster state to the current one, until the node stops.
async fn resolve_conflicts(control: &Control) {
    control.consensus().clone().resolve_conflicts(|root| root == ROOT, combine).await;
}

fn combine(view: &View, losing: &LosingVersion) -> Result<Option<Transaction>, StateError> {
    let Some(entry) = view.entry(KEY)? else { return Ok(None) };
    let Some(mut ledger) = decode(&entry.value) else { return Ok(None) };
    let Some(other) = losing.get(KEY).and_then(|value| decode(value)) else { return Ok(None) };

    ledger.merge(other);
    Ok(Some(Transaction::new().if_revision(KEY, entry.revision).put(KEY, encode(&ledger))))
}

/// Returns the ledger in the local replica, and its revision.
async fn read(control: &Control) -> Result<Option<(Ledger, u64)>, ApiError> {
    let Some(entry) = control.consensus().local_entry(KEY.to_owned()).await? else { return Ok(None) };
    let unreadable =
        || ApiError::new(Code::Failed, "a later version has written the notices; upgrade this node");
    Ok(Some((decode(&entry.value).ok_or_else(unreadable)?, entry.revision)))
}

/// Stores the ledger, unless the stored one has changed since `revision`. A `revision` of `None` means that no ledger may
/// exist yet. Returns whether the ledger was stored.
async fn write(control: &Control, ledger: &Ledger, revision: Option<u64>) -> Result<bool, ApiError> {
    let condition = match revision {
        Some(revision) => Transaction::new().if_revision(KEY, revision),
        None => Transaction::new().if_absent(KEY),
    };

    let writes = condition.put(ROOT, ledger.sender.to_string()).put(KEY, encode(ledger));

    // After a merge, the ledger may have the notices of both sides.
    match control.consensus().commit_large(writes).await {
        Ok(_) => Ok(true),
        Err(StateError::ConditionFailed { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Applies `change` to the current ledger, and stores the result. Starts again if another write came first. Returns `None`
/// if there is no ledger.
async fn update<T>(control: &Control, change: impl Fn(&mut Ledger) -> T) -> Result<Option<T>, ApiError> {
    loop {
        control.consensus().catch_up().await?;
        let Some((earlier, revision)) = read(control).await? else { return Ok(None) };

        let mut ledger = earlier.clone();
        let outcome = change(&mut ledger);
        if ledger == earlier || write(control, &ledger, Some(revision)).await? {
            return Ok(Some(outcome));
        }
    }
}

/// Get the state of the notification program.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct GetNotifications {}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct NotificationsView {
    /// The control node that delivers notices. Null if no control node has the setting `notify`.
    pub(crate) node: Option<String>,
    /// The number of undelivered notices.
    pub(crate) pending: usize,
    /// The program's exit status, if it has failed to deliver one of the pending notices.
    pub(crate) error: Option<String>,
}

impl ApiOperation for GetNotifications {
    const SPEC: Spec = Spec::get("get_notifications", "notifications");
    type Response = NotificationsView;

    async fn run(self, cx: &Context) -> Result<NotificationsView, ApiError> {
        let control = cx.control()?;
        let Some((ledger, _)) = read(control).await?.filter(|(it, _)| it.is_claimed(now_ms(control))) else {
            return Ok(NotificationsView::default());
        };

        let error = ledger.pending.iter().find_map(|pending| Some(pending.error.as_ref()?.summary.clone()));
        Ok(NotificationsView { node: Some(ledger.sender.to_string()), pending: ledger.pending.len(), error })
    }
}

/// Send a test notice through the notification program, and return the program's error if it fails.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TestNotifications {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NotificationTest {
    /// The control node that has run the program.
    pub node: String,
    /// The program's exit status and the end of its output. Null if it has succeeded.
    pub error: Option<String>,
}

impl ApiOperation for TestNotifications {
    const SPEC: Spec = Spec::post("test_notifications", "notifications/test", Admin);
    type Response = NotificationTest;

    async fn run(self, cx: &Context) -> Result<NotificationTest, ApiError> {
        let control = cx.control()?;
        let now = now_ms(control);
        let text = "An admin has tested the notifications.";
        let message = Message::new(format!("test-{now}"), "test", control.cluster_name(), &[text]);

        match update(control, |ledger| ledger.is_claimed(now).then(|| ledger.add(message.clone()))).await? {
            Some(Some(true)) => {}
            Some(Some(false)) => {
                let message =
                    "too many notices are undelivered; the log of a control node has the program's errors";
                return Err(ApiError::new(Code::Failed, message));
            }
            _ => return Err(ApiError::usage(NO_SENDER)),
        }

        let outcome = await_delivery(control, &message.id).await;
        update(control, |ledger| ledger.remove(&message.id)).await?;
        outcome
    }
}

async fn await_delivery(control: &Control, id: &str) -> Result<NotificationTest, ApiError> {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        control.consensus().catch_up().await?;
        let missing =
            || ApiError::new(Code::Failed, "the cluster state was replaced during the test; try again");
        let (ledger, _) = read(control).await?.ok_or_else(missing)?;

        let error = match ledger.pending.iter().find(|pending| pending.message.id == id) {
            None => None,
            Some(ledger::Pending { error: Some(error), .. }) => Some(error.details.clone()),
            Some(_) if Instant::now() >= deadline => Some("the program has not finished in time".to_owned()),
            Some(_) => {
                sleep(TEST_POLL_INTERVAL).await;
                continue;
            }
        };
        return Ok(NotificationTest { node: ledger.sender.to_string(), error });
    }
}
