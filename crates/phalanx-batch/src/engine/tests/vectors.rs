//! Recorded bytes of what versions 0.1.14 and 0.1.15 added to the messages of clients, schedulers and runners.

use phalanx_base::fields::{self, Extensible};
use phalanx_jobs::JobClass;
use phalanx_jobs::items::{BatchId, FileList, ItemEnd, Piece, TreeEntry};

use crate::compat::FieldsRunnerClass;
use crate::engine::meter::Reading;
use crate::engine::protocol::{
    Cached, Condition, EarlierWork, Exchange, ExtraHold, MemoryCapacity, Order, OutdatedNeeds, Outlasted,
    PoolCheck, RaisedMemory, Renewal, Report, RunnerClock, Standing, Stopped, Stopping,
};
use crate::engine::scheduler::Placement;
use crate::model::backend::{Request, Response};
use crate::model::error::BatchError;
use crate::model::flow::{Layout, ReadsTick, Temporary};
use crate::model::retention::{Expired, Retention};
use crate::model::revision::{AttemptSettings, RetryPolicy, Revision};
use crate::model::statistics::Statistics;
use crate::model::{Activity, Spec, Totals};
use crate::reuse::{CacheSalt, CachedCount, DryRun, Hit, ItemKeys, WorkIdentity};

#[test]
fn client_messages_are_stable() {
    test_kit::check_vectors!("requests-0.1.14": Request, Response, Piece, FileList, TreeEntry);
    test_kit::check_vectors!("requests-0.1.15": Request, Response);
}

#[test]
fn scheduler_messages_are_stable() {
    use crate::engine::Call;
    type Outcomes = Vec<crate::engine::intake::Outcome>;

    test_kit::check_vectors!("scheduler-0.1.14": Call, Placement);
    test_kit::check_vectors!("scheduler-0.1.15": Call, Outcomes);
}

#[test]
fn runner_messages_are_stable() {
    use crate::engine::protocol::Call;

    assert_eq!(FieldsRunnerClass::NAME, "phalanx.batch-runner-fields");
    test_kit::check_vectors!("runner-0.1.14": Call, Stopped, Reading);
}

#[test]
fn added_fields_are_stable() {
    test_kit::check_extension_vectors!("batch-fields":
        Layout, ReadsTick, Temporary, Retention, Expired, CacheSalt, DryRun, ItemKeys, WorkIdentity, Hit,
        CachedCount, RetryPolicy, Revision, AttemptSettings, Statistics
    );
    test_kit::check_extension_vectors!("runner-fields":
        ExtraHold, Standing, RaisedMemory, Renewal, Condition, Cached, EarlierWork, PoolCheck, MemoryCapacity,
        Stopping, RunnerClock, OutdatedNeeds, Outlasted
    );
}

#[test]
fn fields_of_version_0_1_15_are_stable() {
    use crate::model::flow::{Joined, SourceOrder, Tick};
    use crate::model::in_place::{ChangedInput, DirectoryReport, InPlace};
    use crate::model::options::{AwaitsClass, DefinitionText, Notify, TrackedOutput, UploadExclusions};
    use crate::model::reruns::Reruns;
    use crate::model::s3::S3Files;
    use crate::reuse::{Execution, Refresh};

    test_kit::check_extension_vectors!("fields-0.1.15":
        SourceOrder, Joined, Refresh, TrackedOutput, UploadExclusions, InPlace, Tick, AwaitsClass, Notify,
        DefinitionText, S3Files, Execution, ChangedInput, DirectoryReport, Reruns
    );
}

#[test]
fn fields_of_version_0_1_16_are_stable() {
    use crate::model::in_place::ListedInput;
    use crate::model::options::{Provenance, SideDirectory};
    use crate::reuse::RefreshId;

    test_kit::check_extension_vectors!("fields-0.1.16": SideDirectory, ListedInput, Provenance, RefreshId);
}

#[test]
fn in_place_messages_are_stable() {
    use crate::engine::protocol::Call;
    type Reply = Result<crate::routes::shared::Response, crate::routes::Problem>;

    test_kit::check_vectors!("in-place": Call, Reply);
}

#[test]
fn in_place_names_are_stable() {
    use crate::model::in_place::{InPlace, PROTECTED_INPUTS};

    let settings = InPlace { directory: "/o".into(), marker: 0xab, ..InPlace::default() };
    let inputs = settings.marker_path().join(PROTECTED_INPUTS);
    assert_eq!(inputs.to_str(), Some("/o/.phalanx-run-00000000000000ab/inputs"));
}

#[test]
fn s3_messages_are_stable() {
    use crate::engine::protocol::Call;
    type Reply = Result<crate::routes::bucket::Response, phalanx_jobs::items::s3::S3Error>;

    test_kit::check_vectors!("s3": Call, Reply);
}

#[test]
fn publication_is_stable() {
    use crate::model::entry::Publication;

    test_kit::check_vectors!("publication": Publication);
}

#[test]
fn execution_in_cache_keys_is_stable() {
    assert_eq!(crate::reuse::Execution::of_item(BatchId(1), 2).0, 0xe173_8fb6_1747_d9a7_7ef6_99fc_cf6d_3265);
}

#[test]
fn kinds_in_trailers_are_stable() {
    assert_eq!([Spec::KIND, ItemEnd::KIND, Totals::KIND, Activity::KIND], [2, 4, 5, 8]);
    assert_eq!([Order::KIND, Report::KIND, Exchange::KIND], [6, 7, 14]);
}

#[test]
fn expiry_of_results_is_stable() {
    let bytes = [1, 1, b'm', 15, 0, 3, 1, 0, 0];
    assert_eq!(fields::encode(&BatchError::expired("m")).unwrap(), bytes);
    assert!(fields::decode::<BatchError>(&bytes).unwrap().is_expired());
}
