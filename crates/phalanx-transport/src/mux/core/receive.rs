//! Handles incoming frames. Each is validated against the protocol, and the first violation closes the link.

use bytes::Bytes;
use phalanx_base::Lane;
use tokio::time::Instant;

use super::{Core, Event, Flush, ReceiveState, SendState, Stream};
use crate::close::{CloseReason, LinkLost};
use crate::mux::windows::stream_window;
use crate::mux::wire::{Input, Transmit, Violation};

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
                Some(lane) if !self.lanes.add_send_credit(lane, bytes) => Err(Violation::TooMuchCredit),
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
        let lane = Lane::from_code(code);
        let mut stream = Stream::new(lane.unwrap_or(Lane::Bulk), false);
        if lane.is_none() {
            tracing::debug!(code, "refused a stream on a lane that this version does not know");
            stream.is_known = false;
            stream.receiving = ReceiveState::Stopped;
            stream.stop = Some(UNKNOWN_LANE);
            stream.sending = SendState::Resetting(UNKNOWN_LANE);
        }
        self.streams.insert(id, stream);
        self.update_stream(id);
        self.events.extend(lane.map(|lane| Event::Opened { stream: id, lane }));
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
        if stream.send_credit > u64::from(stream_window(stream.lane)) {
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
