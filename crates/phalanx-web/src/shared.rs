//! The state that all requests share.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::departures::Departures;
use crate::login::Login;
use crate::lookout::Lookout;
use crate::samples::Samples;
use crate::site::Sites;
use crate::way::Way;

/// The state that all requests to one router share.
pub(crate) struct Shared {
    pub(crate) way: Way,
    pub(crate) login: Arc<Login>,
    pub(crate) sites: Sites,
    pub(crate) lookout: Lookout,
    pub(crate) samples: Samples,
    pub(crate) departures: Departures,
    pub(crate) streams: Arc<Semaphore>,
    /// The memory budget for request bodies, with one permit per MiB.
    pub(crate) bodies: Semaphore,
}
