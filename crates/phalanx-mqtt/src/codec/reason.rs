//! MQTT 5 reason codes.

/// An MQTT 5 reason code. Values from 0x80 upwards indicate failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reason(pub u8);

impl Reason {
    /// The operation succeeded, or the disconnection is normal.
    pub const SUCCESS: Self = Self(0x00);
    /// The client is disconnecting and wants its will to be published.
    pub const DISCONNECT_WITH_WILL: Self = Self(0x04);
    /// The client had no subscription to the filter in its UNSUBSCRIBE.
    pub const NO_SUBSCRIPTION: Self = Self(0x11);
    /// An error that no other reason code describes.
    pub const UNSPECIFIED: Self = Self(0x80);
    /// The packet could not be parsed.
    pub const MALFORMED: Self = Self(0x81);
    /// The packet is well formed but violates the protocol.
    pub const PROTOCOL_ERROR: Self = Self(0x82);
    /// The packet is valid, but this server will never accept it (Implementation Specific Error).
    pub const NOT_ACCEPTED: Self = Self(0x83);
    /// The protocol version is not 3.1, 3.1.1 or 5.
    pub const UNSUPPORTED_VERSION: Self = Self(0x84);
    /// The client ID is not allowed.
    pub const CLIENT_ID_NOT_VALID: Self = Self(0x85);
    /// The user name or password is wrong.
    pub const BAD_CREDENTIALS: Self = Self(0x86);
    /// The client is not authorized to perform the operation.
    pub const NOT_AUTHORIZED: Self = Self(0x87);
    /// The node is not serving clients at the moment.
    pub const SERVER_UNAVAILABLE: Self = Self(0x88);
    /// The node is overloaded.
    pub const SERVER_BUSY: Self = Self(0x89);
    /// The node is shutting down.
    pub const SERVER_SHUTTING_DOWN: Self = Self(0x8B);
    /// The node does not support the requested Authentication Method.
    pub const BAD_AUTHENTICATION_METHOD: Self = Self(0x8C);
    /// No packet arrived from the client within 1.5 times its Keep Alive.
    pub const KEEP_ALIVE_TIMEOUT: Self = Self(0x8D);
    /// Another connection with the same client ID has taken over the session.
    pub const SESSION_TAKEN_OVER: Self = Self(0x8E);
    /// The topic filter is invalid.
    pub const FILTER_NOT_VALID: Self = Self(0x8F);
    /// The topic name is invalid.
    pub const TOPIC_NOT_VALID: Self = Self(0x90);
    /// The packet ID is already in use.
    pub const PACKET_ID_IN_USE: Self = Self(0x91);
    /// No exchange with this packet ID is in progress.
    pub const PACKET_ID_NOT_FOUND: Self = Self(0x92);
    /// More messages are in flight than the receiver's Receive Maximum allows.
    pub const RECEIVE_MAXIMUM_EXCEEDED: Self = Self(0x93);
    /// The Topic Alias is 0, above the maximum, or undefined.
    pub const TOPIC_ALIAS_NOT_VALID: Self = Self(0x94);
    /// The packet exceeds the receiver's Maximum Packet Size.
    pub const PACKET_TOO_LARGE: Self = Self(0x95);
    /// A quota or limit of the server has been exceeded.
    pub const QUOTA_EXCEEDED: Self = Self(0x97);
    /// An operator has closed the connection.
    pub const ADMINISTRATIVE_ACTION: Self = Self(0x98);
    /// The server does not support shared subscriptions.
    pub const SHARED_NOT_SUPPORTED: Self = Self(0x9E);

    /// Returns whether the reason code indicates failure.
    #[must_use]
    pub fn is_failure(self) -> bool {
        self.0 >= 0x80
    }
}
