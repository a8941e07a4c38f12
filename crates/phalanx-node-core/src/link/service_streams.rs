//! The streams on the bulk lane that a node opens to a service of a control node. The first frame names the service.

use bytes::Bytes;
use phalanx_base::{Lane, Role};
use phalanx_jobs::wire::Frame;
use phalanx_jobs::{CarrierLost, Stream};
use phalanx_transport::Link;

use phalanx_adapters::internal::{SERVICE_FRAME, stream};

/// The first wire version whose control nodes accept such streams.
const SERVICE_STREAMS_SINCE: u16 = 9;

/// A service's handler of the streams with its name. It runs on the node's thread, and must spawn its work.
pub(crate) type Handler = Box<dyn Fn(&Link, Stream) + Send + Sync>;

/// Returns a future that opens a stream to the service `name`, or `None` if the peer accepts no such streams.
pub fn open_service_stream(
    link: Link,
    name: &'static str,
) -> Option<impl Future<Output = Result<Stream, CarrierLost>> + Send> {
    if link.peer().role != Role::Control || link.wire() < SERVICE_STREAMS_SINCE {
        return None;
    }

    Some(async move {
        let (sender, receiver) = link.open(Lane::Bulk).await.map_err(|_| CarrierLost)?;
        let mut stream = stream(sender, receiver);
        stream.sink.send(&[Frame { kind: SERVICE_FRAME, body: Bytes::from_static(name.as_bytes()) }]).await?;
        Ok(stream)
    })
}

/// Passes a stream to the service that its first frame has named. The stream of an unknown service is closed.
pub(crate) fn dispatch(handlers: &[(&'static str, Handler)], link: &Link, name: &[u8], stream: Stream) {
    if let Some((_, serve)) = handlers.iter().find(|(known, _)| known.as_bytes() == name) {
        serve(link, stream);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opening_is_stable() {
        assert_eq!(SERVICE_FRAME, 122);
        assert_eq!(SERVICE_STREAMS_SINCE, 9);
    }
}
