//! The state machine for one end of a multiplexed connection. It decides what to send next and validates the
//! peer's frames. It has no I/O and no clock, and only counts the stream data that is buffered elsewhere.

mod lanes;
mod liveness;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use phalanx_base::Lane;
use phalanx_base::sorted::SortedMap;
use tokio::time::Instant;

use self::lanes::Lanes;
use self::liveness::Liveness;
use self::stream::{ReceiveState, SendState, Stream};
use super::datagrams::Datagrams;
use super::windows::{BulkScale, GRANT_DIVISOR, rank, stream_window};
use super::wire::{CHUNK_BYTES_MAX, Decoder, Input, RESET, STOP, STREAM_CREDIT, Transmit, Violation};
use crate::close::{CloseReason, LinkLost};
use crate::handshake::End;
use crate::traffic::{StreamKind, StreamsMax};

/// An event that the driver of a [`Core`] must handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Event {
    /// The peer has opened a stream.
    Opened { stream: u64, kind: StreamKind },
    /// Data has arrived on a stream.
    Data { stream: u64, bytes: Bytes },
    /// The peer has finished sending on a stream.
    Finished { stream: u64 },
    /// The peer has reset a stream.
    Reset { stream: u64 },
    /// The peer has stopped reading a stream, so queued data is discarded and further writes fail. Respond
    /// with [`Core::handle_reset`] and the same code once the application knows about the stream.
    Stopped { stream: u64, code: u32 },
    /// Both halves of a stream have ended, and no more events follow for it. If this end opened the stream,
    /// another may now be opened.
    Closed { stream: u64, is_ours: bool },
    /// A datagram has arrived.
    Datagram(Bytes),
    /// The peer has received all data written before the flush.
    Flushed,
    /// The link is lost. If the peer violated the protocol, [`Core::violation`] has the details. The driver
    /// must still send any remaining frame, which carries the reason to the peer.
    Lost(LinkLost),
}

/// The timeouts and limits of one multiplexed link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CoreConfig {
    pub(crate) streams_max: StreamsMax,
    pub(crate) idle_timeout: Duration,
    pub(crate) keep_alive_interval: Duration,
    pub(crate) bulk_scale: BulkScale,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flush {
    Idle,
    /// A flush was requested. A ping will be sent after all queued data.
    Requested,
    /// A ping with this number was sent after all queued data. The flush is complete when the reply to that
    /// ping arrives.
    Sent(u64),
}

/// One end of a multiplexed connection.
///
/// - Inputs: the `handle_…` methods. Stream data is not passed in, only its length (see
///   [`handle_written`](Self::handle_written)).
/// - Outputs: [`poll_transmit`](Self::poll_transmit) and [`poll_event`](Self::poll_event), both to be called
///   until they return `None` after each input, and [`poll_timeout`](Self::poll_timeout).
#[derive(Debug)]
pub(crate) struct Core {
    config: CoreConfig,
    streams: SortedMap<u64, Stream>,
    next_ours: u64,
    next_theirs: u64,
    open_ours: u16,
    open_theirs: u16,
    /// The number of open streams that are large transfers.
    open_large: u16,
    /// The total number of bytes waiting to be sent on all streams.
    queued: u64,
    lanes: Lanes,
    /// The streams that have a control frame to send. Control frames need no flow-control credit. Each stream
    /// is listed once.
    urgent: VecDeque<u64>,
    datagrams: Datagrams,
    liveness: Liveness,
    flush: Flush,
    decoder: Decoder,
    events: VecDeque<Event>,
    /// The close frame that has yet to be sent to the peer.
    close_frame: Option<Transmit>,
    is_closed: bool,
    violation: Option<Violation>,
}

impl Core {
    pub(crate) fn new(now: Instant, end: End, config: CoreConfig) -> Self {
        // The parity of a stream ID shows which end opened the stream.
        let (next_ours, next_theirs) = match end {
            End::Dialler => (1, 2),
            End::Acceptor => (2, 1),
        };

        Self {
            config,
            streams: SortedMap::new(),
            next_ours,
            next_theirs,
            open_ours: 0,
            open_theirs: 0,
            open_large: 0,
            queued: 0,
            lanes: Lanes::new(config.bulk_scale),
            urgent: VecDeque::new(),
            datagrams: Datagrams::default(),
            liveness: Liveness::new(now, config.idle_timeout, config.keep_alive_interval),
            flush: Flush::Idle,
            decoder: Decoder::default(),
            events: VecDeque::new(),
            close_frame: None,
            is_closed: false,
            violation: None,
        }
    }

    /// Opens a stream and returns its ID. Returns `None` if the peer's stream limit is reached or the link is
    /// closed.
    pub(crate) fn handle_open(&mut self, kind: impl Into<StreamKind>) -> Option<u64> {
        if self.open_ours >= self.config.streams_max.ours || self.is_closed {
            return None;
        }
        let id = self.next_ours;
        self.next_ours += 2;
        self.open_ours += 1;
        self.streams.insert(id, Stream::new(kind.into(), true, self.config.bulk_scale));
        self.update_stream(id);
        Some(id)
    }

    /// Records that `bytes` more bytes are waiting to be sent on the stream `id`.
    pub(crate) fn handle_written(&mut self, id: u64, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&id).filter(|stream| stream.sending == SendState::Open)
        else {
            return;
        };
        self.open_large += u16::from(stream.carry(bytes as u64));
        stream.queued += bytes as u64;
        self.queued += bytes as u64;
        self.update_stream(id);
    }

    /// Finishes the stream `id` once its queued data has been sent.
    pub(crate) fn handle_finish(&mut self, id: u64) {
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.sending == SendState::Open
        {
            stream.sending = SendState::Finishing;
            self.update_stream(id);
        }
    }

    /// Resets the stream `id` and discards its queued data.
    pub(crate) fn handle_reset(&mut self, id: u64, code: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && matches!(stream.sending, SendState::Open | SendState::Finishing)
        {
            self.queued -= std::mem::take(&mut stream.queued);
            stream.sending = SendState::Resetting(code);
            if std::mem::take(&mut stream.is_ready) {
                self.lanes.remove(stream.lane, id);
            }
            self.update_stream(id);
        }
    }

    /// Stops reading the stream `id` and asks the peer to stop sending.
    pub(crate) fn handle_stop(&mut self, id: u64, code: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && stream.receiving == ReceiveState::Open
        {
            stream.receiving = ReceiveState::Stopped;
            stream.stop = Some(code);
            self.update_stream(id);
        }
    }

    /// Records that the application has read `bytes` bytes of the stream `id`. Lane credit is reported
    /// separately through [`handle_lane_read`](Self::handle_lane_read).
    pub(crate) fn handle_read(&mut self, id: u64, bytes: u32) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.grant = stream.grant.saturating_add(bytes);
            self.update_stream(id);
        }
    }

    /// Records that `bytes` bytes were read or discarded on the streams of `lane`.
    pub(crate) fn handle_lane_read(&mut self, lane: Lane, bytes: u32) {
        self.lanes.read(lane, bytes);
    }

    /// Queues a datagram. If the queue is full, the oldest ones are dropped.
    pub(crate) fn handle_datagram(&mut self, datagram: Bytes) {
        if !self.is_closed {
            self.datagrams.push(datagram);
        }
    }

    /// Requests an [`Event::Flushed`] once the peer has received everything written so far.
    pub(crate) fn handle_flush(&mut self) {
        self.flush = Flush::Requested;
    }

    /// Closes the link. Only the close frame is sent after this.
    pub(crate) fn handle_close(&mut self, reason: &CloseReason) {
        if !self.is_closed {
            let (code, detail) = reason.encode();
            self.close_frame = Some(Transmit::close(code, detail));
            self.end(LinkLost::ClosedHere(reason.clone()));
        }
    }

    /// Advances the keep-alive and idle timers to `now`.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if !self.is_closed && !self.liveness.handle_timeout(now) {
            self.end(LinkLost::TimedOut);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) next, or `None` once the link is closed.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        (!self.is_closed).then(|| self.liveness.poll_timeout())
    }

    /// Returns the next event for the driver.
    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Returns the next frame to send. If it is a data frame, the driver must write the stream's bytes
    /// directly after it.
    pub(crate) fn poll_transmit(&mut self, now: Instant) -> Option<Transmit> {
        let transmit = self.next_frame(now)?;
        self.liveness.record_sent(now);
        Some(transmit)
    }

    fn next_frame(&mut self, now: Instant) -> Option<Transmit> {
        if self.is_closed {
            return self.close_frame.take();
        }

        if let Some(transmit) = self.liveness.poll_transmit(now) {
            return Some(transmit);
        }
        if let Some(transmit) = self.urgent_frame() {
            return Some(transmit);
        }
        if let Some((lane, bytes)) = self.lanes.take_grant(GRANT_DIVISOR) {
            return Some(Transmit::lane_credit(lane.code(), bytes));
        }

        if let Some(transmit) = self.data_frame(Lane::Control) {
            return Some(transmit);
        }
        if let Some(datagram) = self.datagrams.pop() {
            self.lanes.passed(rank(Lane::Request), datagram.len() as u64);
            return Some(Transmit::datagram(datagram));
        }
        if let Some(transmit) = self.data_frame(Lane::Bulk) {
            return Some(transmit);
        }

        self.flush_frame(now)
    }

    /// Returns the ping that marks the end of a requested flush, once all queued data has been sent.
    fn flush_frame(&mut self, now: Instant) -> Option<Transmit> {
        if self.flush != Flush::Requested || self.queued > 0 {
            return None;
        }
        let (number, transmit) = self.liveness.ping(now);
        self.flush = Flush::Sent(number);
        Some(transmit)
    }

    /// Sends a ping as soon as possible. The reply shows in [`answered`](Self::answered).
    pub(crate) fn request_ping(&mut self) {
        self.liveness.request_ping();
    }

    /// Returns the number of the latest ping that the peer has answered.
    pub(crate) fn answered(&self) -> u64 {
        self.liveness.answered()
    }

    /// Returns the latest round-trip time, if one has been measured.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.liveness.round_trip()
    }

    /// Returns whether an open stream is a large transfer.
    pub(crate) fn has_large_stream(&self) -> bool {
        self.open_large > 0
    }

    /// Returns the peer's protocol violation, if one closed the link.
    pub(crate) fn violation(&self) -> Option<Violation> {
        self.violation
    }

    /// Returns whether the link is closed. [`poll_transmit`](Self::poll_transmit) may still return the close
    /// frame.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn end(&mut self, lost: LinkLost) {
        self.is_closed = true;
        self.streams.clear();
        self.events.push_back(Event::Lost(lost));
    }

    /// Adds a changed stream to the send queues that it belongs in, or removes it if both halves have ended.
    fn update_stream(&mut self, id: u64) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        if !stream.is_urgent && stream.has_urgent() {
            stream.is_urgent = true;
            self.urgent.push_back(id);
        }
        if !stream.is_ready && stream.may_send() {
            stream.is_ready = true;
            self.lanes.push(stream.lane, id);
        }
        if stream.is_closed() {
            let is_ours = stream.is_ours;
            self.open_large -= u16::from(stream.is_large());
            self.streams.remove(&id);
            match is_ours {
                true => self.open_ours -= 1,
                false => self.open_theirs -= 1,
            }
            self.events.push_back(Event::Closed { stream: id, is_ours });
        }
    }

    /// Returns the next stream control frame, which needs no flow-control credit. A stream with further
    /// control frames is queued again.
    fn urgent_frame(&mut self) -> Option<Transmit> {
        while let Some(id) = self.urgent.pop_front() {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_urgent = false;
            let transmit = next_control_frame(id, stream);
            self.update_stream(id);
            if transmit.is_some() {
                return transmit;
            }
        }
        None
    }

    /// Returns the next data frame to send. The frame comes from a lane whose priority is at least that of
    /// `least`, unless a lower-priority lane has waited too long.
    fn data_frame(&mut self, least: Lane) -> Option<Transmit> {
        while let Some(lane) = self.lanes.next_lane(least) {
            let Some(id) = self.lanes.pop(lane) else { continue };
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_ready = false;
            if !stream.may_send() {
                continue;
            }
            let credit = stream.send_credit.min(self.lanes.send_credit(lane));
            let bytes = stream.queued.min(credit).min(CHUNK_BYTES_MAX as u64);
            stream.queued -= bytes;
            stream.send_credit -= bytes;
            self.queued -= bytes;
            self.lanes.sent(lane, bytes);
            self.update_stream(id);
            return Some(Transmit::data(id, bytes as usize));
        }
        None
    }
}

/// Returns the next control frame of a stream. The open frame always comes first.
fn next_control_frame(id: u64, stream: &mut Stream) -> Option<Transmit> {
    if let Some(kind) = stream.unannounced.take() {
        return Some(Transmit::open(id, kind.code()));
    }
    if let Some(code) = stream.stop.take() {
        return Some(Transmit::number(STOP, id, code));
    }

    match stream.sending {
        SendState::Resetting(code) => {
            stream.sending = SendState::Closed;
            return Some(Transmit::number(RESET, id, code));
        }
        SendState::Finishing if stream.queued == 0 => {
            stream.sending = SendState::Closed;
            return Some(Transmit::finish(id));
        }
        SendState::Open | SendState::Finishing | SendState::Closed => {}
    }

    if !stream.has_grant() {
        return None;
    }
    let grant = std::mem::take(&mut stream.grant);
    stream.receive_credit += u64::from(grant);
    Some(Transmit::number(STREAM_CREDIT, id, grant))
}

// Handles incoming frames. Each is validated against the protocol, and the first violation closes the link.

/// The code used to refuse a stream on an unknown lane.
const UNKNOWN_LANE: u32 = 1;

impl Core {
    /// Handles the next bytes from the peer, which may be split at any point.
    pub(crate) fn handle_bytes(&mut self, now: Instant, mut bytes: Bytes) {
        self.liveness.record_activity(now);
        while !self.is_closed {
            let input = match self.decoder.next(&mut bytes) {
                Ok(Some(input)) => input,
                Ok(None) => return,
                Err(violation) => return self.close_for_violation(violation),
            };
            if let Err(violation) = self.receive(now, input) {
                return self.close_for_violation(violation);
            }
        }
    }

    /// Ends the link because the connection reached end of file or failed.
    pub(crate) fn handle_end(&mut self, why: &str) {
        if !self.is_closed {
            self.end(LinkLost::Carrier(why.to_owned()));
        }
    }

    fn close_for_violation(&mut self, violation: Violation) {
        self.violation = Some(violation);
        let (code, detail) = CloseReason::Violation.encode();
        self.close_frame = Some(Transmit::close(code, detail));
        self.end(LinkLost::ClosedHere(CloseReason::Violation));
    }

    fn receive(&mut self, now: Instant, input: Input) -> Result<(), Violation> {
        match input {
            Input::Open { stream, lane } => self.on_open(stream, lane),
            Input::Data { stream, bytes } => self.on_data(stream, bytes),
            Input::Finish { stream } => self.on_end(stream, Event::Finished { stream }),
            Input::Reset { stream } => self.on_end(stream, Event::Reset { stream }),
            Input::Stop { stream, code } => self.on_stop(stream, code),
            Input::StreamCredit { stream, bytes } => self.on_stream_credit(stream, bytes),
            Input::LaneCredit { lane, bytes } => match Lane::from_code(lane) {
                Some(lane) if !self.lanes.add_send_credit(lane, bytes, self.config.bulk_scale) => {
                    Err(Violation::TooMuchCredit)
                }
                // Ignore credit for lanes that only newer versions know.
                _ => Ok(()),
            },
            Input::Datagram(datagram) => {
                // An empty datagram is only a keep-alive.
                if !datagram.is_empty() {
                    self.events.push_back(Event::Datagram(datagram));
                }
                Ok(())
            }
            Input::Ping(number) => {
                self.liveness.handle_ping(number);
                Ok(())
            }
            Input::Pong(number) => self.on_pong(now, number),
            Input::Close { code, detail } => {
                self.end(LinkLost::ClosedByPeer(CloseReason::decode(code.into(), &detail)));
                Ok(())
            }
        }
    }

    fn on_open(&mut self, id: u64, code: u8) -> Result<(), Violation> {
        if id != self.next_theirs {
            return Err(Violation::BadOpen);
        }
        if self.open_theirs >= self.config.streams_max.theirs {
            return Err(Violation::TooManyStreams);
        }

        self.next_theirs += 2;
        self.open_theirs += 1;
        let kind = StreamKind::from_code(code);
        let mut stream = Stream::new(kind.unwrap_or(Lane::Bulk.into()), false, self.config.bulk_scale);
        if kind.is_none() {
            tracing::debug!(code, "refused a stream on a lane that this version does not know");
            stream.is_known = false;
            stream.receiving = ReceiveState::Stopped;
            stream.stop = Some(UNKNOWN_LANE);
            stream.sending = SendState::Resetting(UNKNOWN_LANE);
        }

        self.streams.insert(id, stream);
        self.update_stream(id);
        if let Some(kind) = kind {
            self.events.push_back(Event::Opened { stream: id, kind });
        }
        Ok(())
    }

    /// Returns whether the stream `id` was ever opened. It may have ended since.
    fn was_opened(&self, id: u64) -> bool {
        let next = if id % 2 == self.next_ours % 2 { self.next_ours } else { self.next_theirs };
        0 < id && id < next
    }

    fn on_data(&mut self, id: u64, bytes: Bytes) -> Result<(), Violation> {
        let stream = self.streams.get_mut(&id).ok_or(Violation::NoSuchStream)?;
        let length = bytes.len() as u64;
        if stream.receiving == ReceiveState::Closed {
            return Err(Violation::NoSuchStream);
        }
        if !stream.is_known {
            return Ok(());
        }
        stream.receive_credit = stream.receive_credit.checked_sub(length).ok_or(Violation::NoCredit)?;
        if !self.lanes.received(stream.lane, length) {
            return Err(Violation::NoCredit);
        }

        self.open_large += u16::from(stream.carry(length));
        match stream.receiving {
            ReceiveState::Stopped => self.lanes.read(stream.lane, bytes.len() as u32),
            ReceiveState::Open | ReceiveState::Closed => {
                self.events.push_back(Event::Data { stream: id, bytes });
            }
        }
        Ok(())
    }

    /// Handles a finish or reset frame, after which the peer sends nothing more on the stream.
    fn on_end(&mut self, id: u64, event: Event) -> Result<(), Violation> {
        let stream = self.streams.get_mut(&id).ok_or(Violation::NoSuchStream)?;
        match stream.receiving {
            ReceiveState::Closed => return Err(Violation::NoSuchStream),
            ReceiveState::Open => self.events.push_back(event),
            ReceiveState::Stopped => {}
        }
        stream.receiving = ReceiveState::Closed;
        // A pending stop frame is no longer needed.
        stream.stop = None;
        self.update_stream(id);
        Ok(())
    }

    /// Handles a stop frame. The stream may already have ended, because the peer's finish or reset can arrive
    /// first.
    fn on_stop(&mut self, id: u64, code: u32) -> Result<(), Violation> {
        let Some(stream) = self.streams.get(&id) else {
            return if self.was_opened(id) { Ok(()) } else { Err(Violation::NoSuchStream) };
        };
        if matches!(stream.sending, SendState::Open | SendState::Finishing) {
            self.events.push_back(Event::Stopped { stream: id, code });
        }
        Ok(())
    }

    fn on_stream_credit(&mut self, id: u64, bytes: u32) -> Result<(), Violation> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return if self.was_opened(id) { Ok(()) } else { Err(Violation::NoSuchStream) };
        };
        stream.send_credit += u64::from(bytes);
        if stream.send_credit > self.config.bulk_scale.credit_max(stream.lane, stream_window(stream.lane)) {
            return Err(Violation::TooMuchCredit);
        }
        self.update_stream(id);
        Ok(())
    }

    fn on_pong(&mut self, now: Instant, number: u64) -> Result<(), Violation> {
        if !self.liveness.handle_pong(now, number) {
            return Err(Violation::NoSuchPing);
        }
        if let Flush::Sent(ping) = self.flush
            && self.liveness.is_answered(ping)
        {
            self.flush = Flush::Idle;
            self.events.push_back(Event::Flushed);
        }
        Ok(())
    }
}
