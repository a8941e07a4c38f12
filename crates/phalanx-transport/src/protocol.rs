//! The parts of the wire protocol: the authentication handshake, the frame decoder and the WebSocket upgrade.

pub use crate::frame::{FRAME_BYTES_MAX, FrameDecoder, FrameError};
pub use crate::handshake::{
    EXPORTER_BYTES, End, Handshake, HandshakeError, HandshakeEvent, Introduction, MESSAGE_BYTES_MAX,
    NONCE_BYTES, Proven, Refusal, Step, WireRange,
};
pub use crate::tcp::websocket::{UpgradeError, UpgradeRequest, WebSocketStream, refusal as upgrade_refusal};
