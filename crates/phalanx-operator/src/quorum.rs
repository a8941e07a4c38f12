//! Makes requests for durable records linearizable. Without a quorum, a change is refused, and a read is served
//! from the local copy, unless that is missing or may belong to the wrong history.

use phalanx::StateError;

use crate::certificates::CertificateRequest;
use crate::message::RequestV2;
use crate::mqtt::MqttRequest;
use crate::permissions::AnyRequest;
use crate::{Failure, FailureKind, Operated, Reply, Request};

/// How a request uses the durable records: jobs, labels, data sets, topic rules, certificates and tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordAccess {
    /// The request never waits for consensus.
    None,
    Read,
    Write,
}

impl AnyRequest {
    pub(crate) fn record_access(&self) -> RecordAccess {
        match self {
            Self::V1(Request::Jobs | Request::Job(_))
            | Self::V2(
                RequestV2::Mqtt(MqttRequest::Rules { .. })
                | RequestV2::Passports(CertificateRequest::List { .. }),
            ) => RecordAccess::Read,
            Self::V1(Request::ApplyJob(_) | Request::RemoveJob(_) | Request::SetLabels { .. })
            | Self::V2(
                RequestV2::Mqtt(MqttRequest::Allow(_) | MqttRequest::Revoke(_))
                | RequestV2::Passports(_)
                | RequestV2::Tokens(_),
            ) => RecordAccess::Write,
            _ => RecordAccess::None,
        }
    }
}

impl Operated {
    /// Brings the local copy of the records up to date for a request. Returns whether a read may be stale.
    ///
    /// # Errors
    /// Refuses a write if this node cannot catch up with a quorum, and a read if the node is blocked.
    pub(crate) async fn sync_records(&self, access: RecordAccess) -> Result<bool, Failure> {
        match (self, access) {
            (Self::Control(control), RecordAccess::Read) => {
                let is_stale = !control.records().refresh().await;
                match control.consensus().local_status().obstacle {
                    Some(obstacle) => Err(Failure::new(FailureKind::Refused, obstacle.to_string())),
                    None => Ok(is_stale),
                }
            }
            (Self::Control(control), RecordAccess::Write) => match control.records().catch_up().await {
                Ok(()) => Ok(false),
                Err(error) => {
                    Err(Failure::new(FailureKind::Refused, format!("nothing was changed: {error}")))
                }
            },
            _ => Ok(false),
        }
    }
}

/// Returns whether an error message reports a write that may have taken effect. The released error types carry
/// a [`StateError`] only as text.
pub(crate) fn is_outcome_unknown(message: &str) -> bool {
    message.contains(&StateError::Unknown.to_string())
}

/// Returns whether an error message includes a [`StateError::NoQuorum`].
#[cfg(feature = "json")]
pub(crate) fn lacks_quorum(message: &str) -> bool {
    use phalanx_consensus::internal::Obstacle::{NoState, Rivals, TooFewVoters};
    [NoState, Rivals, TooFewVoters].iter().any(|obstacle| message.contains(&obstacle.to_string()))
        || ["the cluster state has no quorum", "the cluster state has no leader"]
            .iter()
            .any(|text| message.contains(text))
}

impl Reply {
    pub(crate) fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Failed(failure) if is_outcome_unknown(&failure.message))
    }
}
