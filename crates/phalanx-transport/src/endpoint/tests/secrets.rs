//! Tests of endpoints during a rotation of the cluster secret.

use super::*;
use crate::{LinkLost, Secrets};

/// Returns a cluster's credentials before, during and after a secret rotation.
fn rotation() -> [Credential; 3] {
    let old = Secrets::from(secret());
    let both = old.with_new(secret()).unwrap();
    [&old, &both, &both.without_older()].map(Credential::from)
}

async fn link(dialler: &Endpoint, acceptor: &Endpoint, over: TransportKind) -> (Link, Link) {
    let dialling = dialler.dial_over(acceptor.local_addr(), over);
    let (dialled, accepted) = tokio::join!(dialling, acceptor.accept());
    (dialled.unwrap(), accepted.unwrap())
}

#[tokio::test]
async fn peer_with_only_the_older_secret_costs_one_failed_handshake() {
    let [old, both, _] = rotation();
    for over in TransportKind::ALL {
        let admit = Arc::new(RecordingAdmit::default());
        let acceptor = bind_with(
            EndpointConfig::default(),
            local("media", "a", Role::Control),
            old.clone(),
            admit.clone(),
        );
        let dialler = bind(local("media", "d", Role::Control), both.clone());
        for _ in 0..3 {
            let (dialled, accepted) = link(&dialler, &acceptor, over).await;
            assert_eq!([dialled.proved_by(), accepted.proved_by()], [Some(&old.present_public()); 2]);
        }
        assert_eq!(
            *admit.reported.lock().unwrap(),
            [HandshakeError::WrongSecret],
            "{over}: only the first dial fails"
        );
        // In the other direction the dialler has only one secret to try.
        link(&acceptor, &dialler, over).await;
    }
}

#[tokio::test]
async fn links_survive_rotation_and_those_of_retired_secrets_are_listed() {
    let [old, both, new] = rotation();
    for over in TransportKind::ALL {
        let [a, b] = ["a", "b"].map(|name| bind(local("media", name, Role::Control), old.snapshot()));
        let (first, other_end) = link(&a, &b, over).await;
        a.credential().replace(&both);
        b.credential().replace(&both);
        let (second, _other_end) = link(&a, &b, over).await;
        assert!(a.links_of_former_secrets().is_empty() && !first.is_closed());
        a.credential().replace(&new);
        let former: Vec<_> = a.links_of_former_secrets().iter().map(Link::id).collect();
        assert_eq!(former, [first.id()], "{over}");
        first.close(CloseReason::Shutdown);
        assert_eq!(other_end.closed().await, LinkLost::ClosedByPeer(CloseReason::Shutdown));
        assert!(a.links_of_former_secrets().is_empty() && !second.is_closed());
    }
}

#[tokio::test]
async fn retired_secret_is_refused_in_both_directions() {
    let [old, _, new] = rotation();
    let attacker = bind(local("media", "thief", Role::Control), old.clone());
    let node = bind(local("media", "a", Role::Control), new.clone());
    assert_eq!(dial_refused(&attacker, &node).await, DialError::WrongSecret);
    let listener = bind(local("media", "thief", Role::Control), old);
    assert_eq!(dial_refused(&node, &listener).await, DialError::WrongSecret);
}
