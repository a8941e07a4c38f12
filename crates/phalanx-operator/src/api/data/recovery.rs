//! The operations that verify replicas, and recover a set after nodes have lost their disks.

use phalanx::OperatorRole::Run;
use phalanx::{JobClass, NodeId};
use phalanx_base::sorted::SortedSet;
use phalanx_data::{Copies, SetName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::OrphanedSetView;
use crate::api::{ApiOperation, Context, Spec, Text};
use crate::compat::from_text;
use crate::forms::{ApiError, Code};

/// Verify every replica of every object against its hash.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScrubData {
    /// The set to verify. Defaults to all sets.
    pub set: Option<Text<SetName>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ScrubReport {
    pub workers: Vec<WorkerScrub>,
    /// The sets that have unavailable shards, so that objects may be missing without any reported damage.
    pub unavailable: Vec<String>,
}

/// The result of verifying one worker's replicas of a set.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WorkerScrub {
    pub set: String,
    pub node: String,
    pub objects: u64,
    pub bytes: u64,
    pub damaged: u64,
    /// The names of the first damaged objects.
    pub damaged_names: Vec<String>,
    /// The error that stopped the worker from verifying all of its replicas.
    pub error: Option<String>,
}

impl ApiOperation for ScrubData {
    // A scrub reads every disk in full, so it must stop when the operator disconnects.
    const SPEC: Spec = Spec::post("scrub_data", "data/scrub", Run).in_caller();
    type Response = ScrubReport;

    async fn run(self, cx: &Context) -> Result<ScrubReport, ApiError> {
        let calls = cx.calls().await?;
        let sets = match self.set.as_deref() {
            Some(set) => vec![set.clone()],
            None => calls.data_sets().await?.into_iter().map(|(set, _)| set).collect(),
        };
        let mut report = ScrubReport::default();
        for set in sets {
            let Some(workers) = calls.data(set.clone()).scrub().await.map_err(from_text)? else {
                if self.set.is_none() {
                    continue;
                }
                let message = format!("set {set} not found: run `phalanx data ls` to list the sets");
                return Err(ApiError::new(Code::NotFound, message));
            };
            let mut errors = workers.values().filter_map(|scrubbed| scrubbed.error.clone()).map(from_text);
            if let Some(denial) = errors.find(|error| error.code == Code::Denied) {
                return Err(denial);
            }
            if calls.data_set_health(&set).await?.unavailable().next().is_some() {
                report.unavailable.push(set.to_string());
            }
            report.workers.extend(workers.into_iter().map(|(worker, scrubbed)| WorkerScrub {
                set: set.to_string(),
                node: worker.to_string(),
                objects: scrubbed.objects,
                bytes: scrubbed.bytes,
                damaged: scrubbed.damaged,
                damaged_names: scrubbed.names.iter().map(ToString::to_string).collect(),
                error: scrubbed.error,
            }));
        }
        Ok(report)
    }
}

/// Acknowledge that a worker lost its index, and delete the damaged index and the orphaned object files.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeLostIndex {
    /// The name of the worker.
    pub node: Text<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AcknowledgedIndexLoss {
    pub node: String,
    pub acknowledged: bool,
}

impl ApiOperation for AcknowledgeLostIndex {
    const SPEC: Spec =
        Spec::post("acknowledge_lost_index", "data/acknowledge", Run).about("node").for_class(Copies::NAME);
    type Response = AcknowledgedIndexLoss;

    async fn run(self, cx: &Context) -> Result<AcknowledgedIndexLoss, ApiError> {
        cx.calls().await?.acknowledge_lost_data_index(&self.node).await?;
        Ok(AcknowledgedIndexLoss { node: self.node.to_string(), acknowledged: true })
    }
}

/// List the sets that workers hold but the control nodes have lost.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListOrphanedSets {}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct OrphanedSetList {
    pub sets: Vec<OrphanedSetView>,
    /// The unreachable nodes. The list lacks any set that only they, or the workers that they host, hold.
    pub silent: Vec<String>,
}

impl ApiOperation for ListOrphanedSets {
    const SPEC: Spec = Spec::get("list_orphaned_sets", "data/orphans");
    type Response = OrphanedSetList;

    async fn run(self, cx: &Context) -> Result<OrphanedSetList, ApiError> {
        let (sets, silent) = cx.calls().await?.survey_orphans().await?;
        let stores_data = |class: &String| class.split('/').next() == Some(Copies::NAME);
        let missing = cx.missing().await?.into_iter();
        let missing = missing.filter(|worker| worker.classes.iter().any(stores_data)).map(|it| it.node);
        let silent: SortedSet<String> = silent.into_iter().chain(missing).map(|it| it.to_string()).collect();
        let silent = Vec::from_iter(silent);
        if !silent.is_empty() {
            cx.warn(format!(
                "the list may lack sets, because these nodes are unreachable: {}",
                silent.join(", ")
            ));
        }
        Ok(OrphanedSetList { sets: sets.into_iter().map(Into::into).collect(), silent })
    }
}

/// Adopt an orphaned set. It gets as many replicas as its workers hold, and no retention period.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptDataSet {
    /// The name of the set.
    pub set: Text<SetName>,
    /// Adopt the set even if workers or shards are missing, and delete the remains of a removed set with the
    /// same name.
    #[serde(default)]
    pub force: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AdoptedDataSet {
    pub set: String,
    pub adopted: bool,
    /// The set as its workers described it, or null if the control nodes already knew it.
    pub found: Option<OrphanedSetView>,
}

impl ApiOperation for AdoptDataSet {
    const SPEC: Spec = Spec::post("adopt_data_set", "data/adopt", Run).about("set").for_class(Copies::NAME);
    type Response = AdoptedDataSet;

    async fn run(self, cx: &Context) -> Result<AdoptedDataSet, ApiError> {
        let found = cx.calls().await?.adopt_data_set(&self.set, self.force).await?.map(Into::into);
        Ok(AdoptedDataSet { set: self.set.to_string(), adopted: true, found })
    }
}

/// Make a set's unavailable shards available again with the data that is left.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptDataLoss {
    /// The name of the set.
    pub set: Text<SetName>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AcceptedDataLoss {
    pub set: String,
    /// The shards that were made available.
    pub shards: Vec<u8>,
}

impl ApiOperation for AcceptDataLoss {
    const SPEC: Spec =
        Spec::post("accept_data_loss", "data/accept-loss", Run).about("set").for_class(Copies::NAME);
    type Response = AcceptedDataLoss;

    async fn run(self, cx: &Context) -> Result<AcceptedDataLoss, ApiError> {
        let shards = cx.calls().await?.accept_data_loss(&self.set).await?;
        Ok(AcceptedDataLoss { set: self.set.to_string(), shards: shards.into_iter().map(u8::from).collect() })
    }
}
