//! The flow-control windows of each lane, which limit how much data a peer can make this node buffer. They
//! are part of the wire format and are not negotiated.
//!
//! Each lane has its own window, rather than one for the whole link, so that unread transfers cannot block
//! heartbeats. All lanes together buffer at most 13 MiB per link.

use phalanx_base::Lane;

/// Returns the maximum number of bytes of one stream that may be in flight or unread.
pub(crate) const fn stream_window(lane: Lane) -> u32 {
    match lane {
        // The control lane carries heartbeats and related messages. Its window is large enough for a worker's
        // snapshot.
        Lane::Control => 256 * 1024,
        // Requests are small, so a small window is enough. As with QUIC, a throughput of 1 Gbit/s needs 125
        // kB of window per millisecond of round trip.
        Lane::Request | Lane::Event => 512 * 1024,
        // Enough for 1 Gbit/s with a 16 ms round trip.
        Lane::Bulk => 2 * 1024 * 1024,
    }
}

/// Returns the maximum number of bytes of all streams of a lane that may be in flight or unread. This is
/// several stream windows, so a few unread streams do not block the others.
pub(crate) const fn lane_window(lane: Lane) -> u32 {
    match lane {
        Lane::Control => 1024 * 1024,
        Lane::Request | Lane::Event => 2 * 1024 * 1024,
        Lane::Bulk => 8 * 1024 * 1024,
    }
}

/// Credit is granted once `1 / GRANT_DIVISOR` of a window has been read. This keeps grants rare, yet sends
/// them long before the sender would block.
pub(crate) const GRANT_DIVISOR: u32 = 4;

/// Returns the maximum number of written but unsent bytes that one stream buffers.
pub(crate) const fn pipe_bytes_max(lane: Lane) -> usize {
    match lane {
        Lane::Control | Lane::Request | Lane::Event => 256 * 1024,
        // The writer runs on another thread. Buffering a few transfer chunks keeps both it and the driver
        // busy.
        Lane::Bulk => 1024 * 1024,
    }
}

/// The maximum datagram size. It matches QUIC before the path MTU is known, so that code that works over TCP
/// also works over QUIC.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1162;

/// Returns the priority rank of `lane`, where 0 is the highest priority.
pub(crate) fn rank(lane: Lane) -> usize {
    match lane {
        Lane::Control => 0,
        Lane::Request => 1,
        Lane::Event => 2,
        Lane::Bulk => 3,
    }
}
