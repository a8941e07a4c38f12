//! The endpoints that only HTTP has. Every other route is an operation of `phalanx-operator`.

mod batch_output;
mod download;
mod events;
mod messages;
mod objects;
mod overview;
#[cfg(feature = "process")]
mod task_log;
mod watch;

use crate::route::Route;

pub(crate) const ENDPOINTS: &[Route] = &[
    Route::of::<overview::GetOverview>(),
    Route::of::<overview::GetMetrics>(),
    Route::of::<watch::WatchList>(),
    Route::of::<events::StreamEvents>(),
    Route::of::<messages::StreamMessages>(),
    Route::of::<batch_output::DownloadBatchOutput>(),
    Route::of::<objects::DownloadObject>(),
    Route::of::<objects::UploadObject>(),
    Route::of::<objects::RemoveObject>(),
    #[cfg(feature = "process")]
    Route::of::<task_log::StreamTaskLog>(),
];
