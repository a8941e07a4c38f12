//! Tests a man in the middle that has a TLS session with each of two valid nodes and relays every message
//! unchanged. Both proofs are genuine, but the handshake must fail because each is bound to a different
//! session.

use phalanx_transport::{EndpointConfig, HandshakeError, Secret, SystemEntropy};

use crate::refusals::raw::{HandshakeStream, RawEndpoint};
use crate::refusals::victim::Victim;

/// Relays messages in both directions until one side ends. Returns the number of messages relayed.
async fn relay(mut a: HandshakeStream, mut b: HandshakeStream) -> usize {
    let mut passed = 0;
    // The handshake consists of two messages from the dialler, each followed by a response.
    while let Some(message) = a.recv_message().await {
        b.send_message(&message).await;
        passed += 1;
        let Some(answer) = b.recv_message().await else { break };
        a.send_message(&answer).await;
        passed += 1;
    }
    passed
}

#[tokio::test]
async fn relayed_handshake_is_refused() {
    let secret = Secret::generate(&SystemEntropy::new());
    let dialler = Victim::named("dialler", &secret, EndpointConfig::default());
    let listener = Victim::named("listener", &secret, EndpointConfig::default());
    let middle = RawEndpoint::new();
    let attack = async {
        let to_listener = middle.dial(listener.address()).await;
        relay(middle.accept().await, to_listener).await
    };
    let both = async { tokio::join!(dialler.dial_fails(middle.address()), attack) };
    let (_error, passed) = listener.while_listening(both).await;
    assert_eq!(passed, 3, "two hellos and the dialler's proof");
    listener.wait_for_errors(1).await;
    listener.assert_no_admission();
    assert_eq!(listener.errors(), [HandshakeError::WrongSecret]);
}
