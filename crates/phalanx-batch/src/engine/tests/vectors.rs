//! Recorded bytes of what version 0.1.14 added to the messages of clients, schedulers and runners.

use phalanx_base::fields::{self, Extensible};
use phalanx_jobs::JobClass;
use phalanx_jobs::items::{FileList, ItemEnd, Piece, TreeEntry};

use crate::backend::{Request, Response};
use crate::compat::FieldsRunnerClass;
use crate::engine::meter::Reading;
use crate::engine::protocol::{
    Cached, Condition, EarlierWork, Exchange, ExtraHold, MemoryCapacity, Order, OutdatedNeeds, Outlasted,
    PoolCheck, RaisedMemory, Renewal, Report, RunnerClock, Standing, Stopped, Stopping,
};
use crate::engine::scheduler::Placement;
use crate::error::BatchError;
use crate::flow::{Layout, ReadsTick, Temporary};
use crate::model::{Activity, Spec, Totals};
use crate::retention::{Expired, Retention};
use crate::reuse::{CacheSalt, CachedCount, DryRun, Hit, ItemKeys, WorkIdentity};
use crate::revision::{AttemptSettings, RetryPolicy, Revision};
use crate::statistics::Statistics;

#[test]
fn client_messages_are_stable() {
    test_kit::check_vectors!("requests-0.1.14": Request, Response, Piece, FileList, TreeEntry);
}

#[test]
fn scheduler_messages_are_stable() {
    use crate::engine::Call;

    test_kit::check_vectors!("scheduler-0.1.14": Call, Placement);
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
