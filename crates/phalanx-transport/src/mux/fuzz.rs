//! The fuzz target's entry point, which feeds arbitrary bytes to one end of a multiplexed connection.

use bytes::Bytes;
use phalanx_base::Lane;
use tokio::time::Instant;

use super::core::{Core, CoreConfig, Event};
use crate::config::EndpointConfig;
use crate::handshake::End;
use crate::mux::windows::BulkScale;
use crate::traffic::StreamsMax;

/// Feeds `first` and then `second` to a multiplexer as input from the peer, and returns the resulting events
/// as text. Consecutive data events of one stream are merged.
#[must_use]
pub fn multiplexed(first: &[u8], second: &[u8]) -> Vec<String> {
    let EndpointConfig { idle_timeout, keep_alive_interval, .. } = EndpointConfig::default();
    let streams_max = StreamsMax { ours: 4, theirs: 4 };
    let now = Instant::now();
    let config = CoreConfig { streams_max, idle_timeout, keep_alive_interval, bulk_scale: BulkScale::NONE };
    let mut core = Core::new(now, End::Acceptor, config);

    // Open a stream that the peer can respond on.
    if let Some(stream) = core.handle_open(Lane::Request) {
        core.handle_written(stream, 100);
        while core.poll_transmit(now).is_some() {}
    }

    let mut events = Vec::new();
    let mut last = None;
    for piece in [first, second] {
        core.handle_bytes(now, Bytes::copy_from_slice(piece));
        while let Some(event) = core.poll_event() {
            last = match (last, event) {
                (Some((stream, mut all)), Event::Data { stream: same, bytes }) if stream == same => {
                    <Vec<u8>>::extend_from_slice(&mut all, &bytes);
                    Some((stream, all))
                }
                (before, event) => {
                    events.extend(before.map(|(stream, bytes)| format!("{stream}: {bytes:?}")));
                    match event {
                        Event::Data { stream, bytes } => Some((stream, bytes.to_vec())),
                        event => {
                            events.push(format!("{event:?}"));
                            None
                        }
                    }
                }
            };
        }
        // Transmit nothing between the two inputs. Sending frames can close streams, so the events would
        // depend on the split.
    }

    events.extend(last.map(|(stream, bytes)| format!("{stream}: {bytes:?}")));
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mux::wire::{DATA, Header, OPEN, RESET};

    fn assert_split_independent(bytes: &[u8]) -> Vec<String> {
        let unsplit = multiplexed(bytes, &[]);
        for at in 0..bytes.len() {
            assert_eq!(multiplexed(&bytes[..at], &bytes[at..]), unsplit, "at {at}");
        }
        unsplit
    }

    #[test]
    fn events_do_not_depend_on_how_input_is_split() {
        let open = Header { kind: OPEN, stream: 1, bytes: 1 }.encode();
        let data = Header { kind: DATA, stream: 1, bytes: 3 }.encode();
        let events = assert_split_independent(&[&open[..], &[Lane::Request.code()], &data, b"abc"].concat());
        assert!(events.last().is_some_and(|last| last.contains("[97, 98, 99]")), "{events:?}");
        let reset = Header { kind: RESET, stream: 1, bytes: 4 }.encode();
        assert_split_independent(&[&open[..], &[0xf2], &reset, b"LLL;"].concat());
    }
}
