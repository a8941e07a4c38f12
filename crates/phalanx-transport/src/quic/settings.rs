//! quinn's settings: limits for unauthenticated and authenticated peers, timeouts, and every replaceable
//! source of randomness, so that a seeded run sends the same packets.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use phalanx_base::{Entropy, Role};
use quinn::{
    AckFrequencyConfig, ConnectionId, ConnectionIdGenerator, IdleTimeout, MtuDiscoveryConfig, NoneTokenLog,
    NoneTokenStore, TimeSource, TransportConfig, ValidationTokenConfig, VarInt,
};
use ring::{hkdf, hmac};
use tokio::time::Instant;

use super::long_datagrams::{ConfigPair, LONG_DATAGRAM_BYTES};
use crate::config::EndpointConfig;
use crate::entropy::random_bytes;
use crate::handshake::End;
use crate::tls::Tls;
use crate::traffic::{DATAGRAM_BUFFER_BYTES, StreamsMax};

/// The number of streams that an unauthenticated dialler may open: only the handshake stream.
const UNAUTHENTICATED_STREAMS_MAX: u32 = 1;
/// The receive window for an unauthenticated peer. Including [`DATAGRAM_BUFFER_BYTES`], all half-open
/// handshakes together buffer at most 5 MiB.
const UNAUTHENTICATED_WINDOW_BYTES: u32 = 16 * 1024;
/// The receive window for all streams of an authenticated peer, enough for 1 Gbit/s with a 64 ms round trip.
const PEER_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// The receive window of one stream. It is one eighth of the connection's window, so that no stream starves
/// the others.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// The maximum number of sent but unacknowledged bytes.
const SEND_WINDOW_BYTES: u64 = 8 * 1024 * 1024;
/// The maximum number of connection attempts waiting for [`Endpoint::accept`](crate::Endpoint::accept) or for
/// a handshake slot.
pub(crate) const WAITING_MAX: usize = 1024;
/// Two limits on the bytes buffered for connection attempts that wait to be accepted: the limit per attempt,
/// and the limit for all attempts together.
const WAITING_BYTES_MAX: (u64, u64) = (16 * 1024, 4 * 1024 * 1024);
/// The datagram size that every QUIC path must support (RFC 9000, section 14).
const INITIAL_DATAGRAM_BYTES: u16 = 1_200;
/// The length of this node's random connection IDs, long enough to make collisions negligible.
const CONNECTION_ID_BYTES: usize = 8;
/// The length of the Destination Connection ID that a dialling node picks for its first QUIC packet. RFC
/// 9000, section 7.2, requires at least 8 bytes.
const FIRST_CONNECTION_ID_BYTES: usize = 16;

/// The quinn configurations of an endpoint.
pub(crate) struct Settings {
    pub(crate) endpoint: quinn::EndpointConfig,
    pub(crate) server: quinn::ServerConfig,
    pub(crate) client: quinn::ClientConfig,
    /// The client and server configurations for [`LongDatagrams`](super::long_datagrams::LongDatagrams):
    /// first for loopback, then for paths that need MTU probing.
    pub(crate) long: [ConfigPair; 2],
}

impl Settings {
    /// Builds the configurations. `reset_key` must be stable across restarts, so that a new process can send
    /// stateless resets for the old one's connections.
    pub(crate) fn new(
        config: &EndpointConfig,
        role: Role,
        tls: &Tls,
        entropy: &Arc<dyn Entropy>,
        reset_key: &[u8],
    ) -> Self {
        let server = server(config, tls, &**entropy);
        let client = client(config, role, tls, entropy);
        let config_pair = |initial_bytes| {
            let long = |mut transport: TransportConfig| {
                transport.initial_mtu(initial_bytes);
                Arc::new(transport)
            };
            let mut server = server.clone();
            let mut client = client.clone();
            server.transport_config(long(acceptor_transport(config, &long_discovery())));
            client.transport_config(long(dialler_transport(config, role, &long_discovery())));
            ConfigPair { client, server: Arc::new(server) }
        };
        let long = [config_pair(LONG_DATAGRAM_BYTES), config_pair(INITIAL_DATAGRAM_BYTES)];
        let endpoint = endpoint(entropy, reset_key);
        Self { endpoint, server, client, long }
    }
}

fn endpoint(entropy: &Arc<dyn Entropy>, reset_key: &[u8]) -> quinn::EndpointConfig {
    let reset_key = hmac::Key::new(hmac::HMAC_SHA256, reset_key);
    let mut endpoint = quinn::EndpointConfig::new(Arc::new(reset_key));
    let ids = RandomIds(entropy.clone());
    endpoint.cid_generator(move || Box::new(ids.clone())).rng_seed(Some(random_bytes(&**entropy)));
    endpoint
        .max_udp_payload_size(LONG_DATAGRAM_BYTES)
        .expect("quinn accepts any payload size from 1,200 to 65,527 bytes");
    endpoint
}

fn server(config: &EndpointConfig, tls: &Tls, entropy: &dyn Entropy) -> quinn::ServerConfig {
    let token_key = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(&random_bytes::<64>(entropy));
    let mut server = quinn::ServerConfig::new(tls.server.clone(), Arc::new(token_key));
    let mut no_tokens = ValidationTokenConfig::default();
    no_tokens.sent(0).log(Arc::new(NoneTokenLog));
    let (per_attempt, total) = WAITING_BYTES_MAX;
    server
        .transport_config(Arc::new(acceptor_transport(config, &default_discovery())))
        .validation_token_config(no_tokens)
        // Allow more than the wait queue holds, so that the queue decides what to evict, by source address.
        .max_incoming(2 * WAITING_MAX)
        .incoming_buffer_size(per_attempt)
        .incoming_buffer_size_total(total)
        .time_source(Arc::new(SinceStart(Instant::now())));
    server
}

fn acceptor_transport(config: &EndpointConfig, discovery: &MtuDiscoveryConfig) -> TransportConfig {
    // The peer's role is not known yet. A dialling control node sends its own, more frequent keep-alives.
    transport(config, UNAUTHENTICATED_STREAMS_MAX, config.worker_keep_alive_interval, discovery)
}

fn dialler_transport(config: &EndpointConfig, role: Role, discovery: &MtuDiscoveryConfig) -> TransportConfig {
    let keep_alive_interval = match role {
        Role::Worker | Role::Operator => config.worker_keep_alive_interval,
        Role::Control => config.keep_alive_interval,
    };
    transport(config, 0, keep_alive_interval, discovery)
}

fn client(config: &EndpointConfig, role: Role, tls: &Tls, entropy: &Arc<dyn Entropy>) -> quinn::ClientConfig {
    let mut client = quinn::ClientConfig::new(tls.client.clone());
    let entropy = entropy.clone();
    client
        .transport_config(Arc::new(dialler_transport(config, role, &default_discovery())))
        .token_store(Arc::new(NoneTokenStore))
        .initial_dst_cid_provider(Arc::new(move || {
            ConnectionId::new(&random_bytes::<FIRST_CONNECTION_ID_BYTES>(&*entropy))
        }));
    client
}

/// The round-trip time that QUIC assumes before its first measurement. It is below the 333 ms that RFC 9002
/// suggests, so that a lost first packet is resent sooner, for example when the peer has not started yet.
/// With 333 ms, one lost packet would delay the connection by one second, and two by three seconds. The
/// drawback is one or two needless retransmissions on slower paths.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// The number of packets that the peer may receive before it must send an acknowledgement at once. Below this
/// number, the acknowledgement goes with the peer's next packet, or after at most 25 ms.
///
/// RFC 9000 recommends two packets. This value is higher because a packet that carries only an
/// acknowledgement costs both ends as much as a dozen small calls.
const PACKETS_UNACKNOWLEDGED_MAX: u32 = 8;

/// The minimum step size of MTU discovery, which searches between 1,200 bytes and the common MTU of 1,452.
/// The step is large enough that 1,452 is probed first. With its default step, quinn would send four probes,
/// each a full packet of padding.
const MTU_CHANGE_MIN_BYTES: u16 = 127;

/// The minimum step between the sizes that MTU discovery probes, on paths that may allow
/// [`LONG_DATAGRAM_BYTES`]. With this step, discovery reaches that size in six probes. Older peers accept
/// only 1,472 bytes, which it reaches in two. If the path's MTU is smaller than that of the first hop,
/// discovery settles on 1,361 bytes.
const LONG_MTU_CHANGE_MIN_BYTES: u16 = 136;

fn default_discovery() -> MtuDiscoveryConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.minimum_change(MTU_CHANGE_MIN_BYTES);
    discovery
}

fn long_discovery() -> MtuDiscoveryConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(LONG_DATAGRAM_BYTES).minimum_change(LONG_MTU_CHANGE_MIN_BYTES);
    discovery
}

/// Returns the transport limits that apply before authentication. [`raise_limits`] raises them afterwards.
fn transport(
    config: &EndpointConfig,
    streams: u32,
    keep_alive_interval: Duration,
    discovery: &MtuDiscoveryConfig,
) -> TransportConfig {
    let mut transport = TransportConfig::default();
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements.ack_eliciting_threshold(PACKETS_UNACKNOWLEDGED_MAX.into());
    transport
        .initial_rtt(INITIAL_RTT)
        .mtu_discovery_config(Some(discovery.clone()))
        .ack_frequency_config(Some(acknowledgements))
        .max_concurrent_bidi_streams(streams.into())
        .max_concurrent_uni_streams(0_u32.into())
        .receive_window(UNAUTHENTICATED_WINDOW_BYTES.into())
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .send_window(SEND_WINDOW_BYTES)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES)
        .max_idle_timeout(Some(idle_timeout(config.idle_timeout)))
        .keep_alive_interval(Some(keep_alive_interval));
    transport
}

/// Converts an idle timeout for quinn, saturating at QUIC's maximum of 2^62 - 1 milliseconds.
fn idle_timeout(wanted: Duration) -> IdleTimeout {
    IdleTimeout::try_from(wanted).unwrap_or_else(|_| IdleTimeout::from(VarInt::MAX))
}

/// Raises the receive window and stream limit after the peer has authenticated. `signals_max` is the number
/// of extra streams for negotiating a bulk connection.
///
/// The acceptor also allows one extra stream, to replace the handshake stream that is closing. QUIC would not
/// return that stream's credit right away, because it does so only once an eighth of the limit is free.
pub(crate) fn raise_limits(
    connection: &quinn::Connection,
    end: End,
    streams_max: StreamsMax,
    signals_max: u16,
) {
    let handshake = match end {
        End::Dialler => 0,
        End::Acceptor => UNAUTHENTICATED_STREAMS_MAX,
    };
    connection.set_receive_window(PEER_WINDOW_BYTES.into());
    let streams_max = u32::from(streams_max.theirs) + u32::from(signals_max) + handshake;
    connection.set_max_concurrent_bi_streams(streams_max.into());
}

/// A connection ID generator that uses the endpoint's entropy source.
#[derive(Clone)]
struct RandomIds(Arc<dyn Entropy>);

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&random_bytes::<CONNECTION_ID_BYTES>(&*self.0))
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// A time source for quinn that follows tokio's clock, so that a simulation can control it. Real wall-clock
/// time is not needed. quinn uses this source only to compute the age of retry tokens, and a token is read
/// only by the process that issued it.
struct SinceStart(Instant);

impl TimeSource for SinceStart {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.0.elapsed()
    }
}
