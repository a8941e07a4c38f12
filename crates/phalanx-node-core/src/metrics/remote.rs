//! Fetches the metrics of another node, with a call to that node's local worker, whichever control node hosts
//! it.

use bytes::Bytes;
use futures_util::FutureExt;
use phalanx_jobs::{OperationError, Reason, WorkerHandle};

use super::{MetricFamily, NodeMetrics};
use crate::link::metrics_handler::{MetricsClass, MetricsHandler};

/// The format number that begins a metrics response. A postcard-encoded list of families follows it.
const FORMAT: u8 = 1;

/// An error from fetching another node's metrics.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetricsError {
    /// The call to the node failed. Nodes of version 0.1.0 do not support it.
    #[error(transparent)]
    Call(#[from] OperationError),
    /// The response is in the format of a newer version.
    #[error(
        "the node's metrics are in the format of a newer version: query them through a control node of \
         that version"
    )]
    Unreadable,
}

impl MetricsError {
    /// Whether the error is due to a version mismatch, so that a retry cannot succeed.
    #[must_use]
    pub fn is_of_other_version(&self) -> bool {
        match self {
            Self::Call(error) => matches!(error.reason(), Some(Reason::NoSuchClass)),
            Self::Unreadable => true,
        }
    }
}

fn encode(families: &[MetricFamily]) -> Bytes {
    postcard::serialize_with_flavor(families, vec![FORMAT])
        .expect("metrics contain only numbers and strings, which always encode")
        .into()
}

fn decode(answer: &[u8]) -> Result<Vec<MetricFamily>, MetricsError> {
    let body = answer.strip_prefix(&[FORMAT]).ok_or(MetricsError::Unreadable)?;
    postcard::from_bytes(body).map_err(|_| MetricsError::Unreadable)
}

impl NodeMetrics {
    /// Starts serving these metrics to other nodes through `handler`.
    pub(crate) fn serve(self, handler: &MetricsHandler) {
        handler.set(Box::new(move || {
            let metrics = self.clone();
            async move { encode(&metrics.read().await) }.boxed()
        }));
    }

    /// Fetches the metrics of the node on which `worker` runs. They are the same as [`read`](Self::read)
    /// would return on that node. Dropping the future cancels the request.
    ///
    /// # Errors
    /// Returns [`MetricsError`] if the call fails or the response cannot be decoded.
    pub async fn ask(worker: &WorkerHandle) -> Result<Vec<MetricFamily>, MetricsError> {
        decode(&worker.request::<MetricsClass>(Bytes::new()).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MetricKind, MetricValue};
    use super::*;

    /// Format 1 of a metrics response must always encode to exactly these bytes. Add new enum variants only
    /// after the existing ones.
    #[test]
    fn format_1_is_stable() {
        let mut family = MetricFamily::new("n", MetricKind::Histogram, "h", &["l"]);
        family.add(&["v"], MetricValue::Number(1.0));
        family.add(&["v"], MetricValue::Steps { steps: vec![(1.0, 300)], count: 4, sum: 2.0 });
        let one = [0, 0, 0, 0, 0, 0, 0xf0, 0x3f];
        let number = [&[1, 1, b'v', 0][..], &one].concat();
        let steps = [&[1, 1, b'v', 1, 1][..], &one, &[0xac, 2, 4, 0, 0, 0, 0, 0, 0, 0, 0x40]].concat();
        let bytes = [&[1, 1, 1, b'n', 2, 1, b'h', 1, 1, b'l', 2][..], &number, &steps].concat();
        assert_eq!(encode(std::slice::from_ref(&family))[..], bytes);
        assert_eq!(decode(&bytes), Ok(vec![family]));
        assert_eq!(decode(&[2]), Err(MetricsError::Unreadable));
        assert_eq!(decode(&[]), Err(MetricsError::Unreadable));
    }
}
