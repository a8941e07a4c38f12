//! Determines the release of a control node from its handshake, and lets a worker ask for that of the oldest one.

use std::sync::Arc;
use std::time::Duration;

use phalanx_base::release::{Feature, Release};
use phalanx_jobs::Stream;
use phalanx_jobs::wire::Frame;
use phalanx_transport::{Endpoint, Introduction, Link, WireRange};
use tokio::time::timeout;

use super::links::SharedLinks;
use super::service_streams::open_service_stream;
use phalanx_adapters::internal::SERVICE_FRAME;

/// The first wire version whose control nodes have cluster state.
pub(crate) const STATE_SINCE: u16 = 8;

/// The name of the service whose stream has one frame: the release of the oldest control node.
pub(crate) const OLDEST_RELEASE: &str = "oldest-release";

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Nodes announce their release since 0.1.15. That of an earlier one follows from what its handshake supports.
fn announced_release(wire: u16, introduction: &Introduction) -> Release {
    match introduction.release {
        _ if wire < STATE_SINCE => Release::FIRST,
        Some(release) => release,
        None if introduction.knows_anchors => Release::V0_1_14,
        None => Release::V0_1_13,
    }
}

pub(crate) fn peer_release(link: &Link) -> Release {
    announced_release(link.wire(), link.introduction())
}

/// Returns the release that peers see in this node. A node with a narrower range of wire versions imitates an older one.
pub(crate) fn own_release(endpoint: &Endpoint) -> Release {
    match endpoint.wire_range() {
        WireRange::SUPPORTED => Release::CURRENT,
        range => announced_release(range.max, &Introduction::default()),
    }
}

/// A worker's means to find out which features the control nodes have. Cheap to clone.
#[derive(Clone)]
pub struct ControlFeatures(Arc<dyn Fn() -> Vec<Link> + Send + Sync>);

phalanx_base::opaque_debug!(ControlFeatures);

impl ControlFeatures {
    pub(crate) fn new(links: &SharedLinks) -> Self {
        Self(Arc::new(links.control_lookup()))
    }

    /// Returns whether a control node is known to lack `feature`. This takes a round trip. A control node before 0.1.16
    /// reveals only its own release.
    pub async fn is_lacking(&self, feature: &Feature) -> bool {
        let links = (self.0)();
        if links.iter().any(|link| !feature.is_in(peer_release(link))) {
            return true;
        }

        let Some(newest) = links.into_iter().max_by_key(peer_release) else { return false };
        let oldest = timeout(QUERY_TIMEOUT, query_oldest(newest)).await;
        matches!(oldest, Ok(Some(release)) if !feature.is_in(release))
    }
}

async fn query_oldest(link: Link) -> Option<Release> {
    let mut stream = open_service_stream(link, OLDEST_RELEASE)?.await.ok()?;
    let frame = stream.source.next().await.ok()??;
    postcard::from_bytes(&frame.body).ok()
}

/// Answers a stream to [`OLDEST_RELEASE`].
pub(crate) async fn send_oldest(release: Release, mut stream: Stream) {
    let body = postcard::to_vec(&release).expect("numbers always encode").into();
    if stream.sink.send(&[Frame { kind: SERVICE_FRAME, body }]).await.is_ok() {
        stream.sink.finish();
    }
}
