//! The state that all requests share.

use std::sync::Arc;

use phalanx::Certificates;

use crate::auth::Authenticator;
use crate::budget::Budgets;
use crate::connector::Connector;
use crate::origin::AllowedOrigins;
use crate::samples::Samples;

/// The state that all requests to one router share.
pub(crate) struct Shared {
    pub(crate) connector: Connector,
    pub(crate) authenticator: Arc<Authenticator>,
    /// The source of the tokens that `authenticator` checks, unless the application has replaced it.
    pub(crate) certificates: Option<Certificates>,
    pub(crate) origins: AllowedOrigins,
    pub(crate) samples: Samples,
    pub(crate) budgets: Budgets,
}
