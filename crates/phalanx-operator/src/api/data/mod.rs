//! Operations on replicated object storage.

mod objects;
mod path;
mod recovery;
mod sets;
mod views;

pub use self::objects::{DataRow, ListData, ListObjectVersions, RemoveObjects, RemovedObjects};
pub use self::path::DataPath;
pub use self::recovery::{
    AcceptDataLoss, AcknowledgeLostIndex, AdoptDataSet, ListOrphanedSets, ScrubData, ScrubReport, WorkerScrub,
};
pub use self::sets::{
    CreateDataSet, DataSetSetting, GetDataSetHealth, MoveDataSet, RemoveDataSet, parse_rank,
};
pub use self::views::{DataSetHealth, DataSetView, ObjectView, OrphanedSetView, StoredObject};
use super::Entry;

pub(super) const OPERATIONS: &[Entry] = &[
    Entry::of::<ListData>(),
    Entry::of::<ListObjectVersions>(),
    Entry::of::<RemoveObjects>(),
    Entry::of::<CreateDataSet>(),
    Entry::of::<RemoveDataSet>(),
    Entry::of::<GetDataSetHealth>(),
    Entry::of::<MoveDataSet>(),
    Entry::of::<ScrubData>(),
    Entry::of::<AcknowledgeLostIndex>(),
    Entry::of::<ListOrphanedSets>(),
    Entry::of::<AdoptDataSet>(),
    Entry::of::<AcceptDataLoss>(),
];
