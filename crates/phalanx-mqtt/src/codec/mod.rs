//! The codec for MQTT 3.1.1 and MQTT 5 control packets.

mod connect;
mod decoder;
mod from_server;
mod malformed;
mod packet;
mod properties;
mod publish;
mod reader;
mod reason;
mod reply;
mod subscribe;
#[cfg(test)]
mod tests;
mod to_server;

pub use decoder::{CONNECT_BYTES_MAX, Decoder, OTHER_BYTES_MAX, PACKET_BYTES_MAX};
pub use malformed::Malformed;
pub use packet::{
    Ack, Connect, Disconnect, Packet, Publish, RetainHandling, Subscribe, Unsubscribe, Version, Wanted, Will,
};
pub use properties::USER_PROPERTIES_MAX;
pub use reason::Reason;
pub use subscribe::FILTERS_MAX;

pub(crate) use from_server::{ConnAckFields, ServerPacket, read as read_from_server};
pub(crate) use publish::{Outgoing, SHARED_BYTES_MIN, encode_publish};
pub(crate) use reply::{
    AckKind, ConnAck, ack, connack, disconnect, ping_response, refusal, suback, unsuback,
};
pub(crate) use to_server::{ConnectFields, connect, encode_disconnect, ping, subscribe};
