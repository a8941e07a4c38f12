//! Property tests of the node table and the beacon schedule, and tests of the wire format.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use phalanx_base::{AddressList, Boot, ClusterSeal, Entropy, Generation, SEAL_BYTES};
use proptest::prelude::*;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use super::node_table::{CHECKS_PER_SECOND_MAX, NODES_MAX, NodeTable, Reaction};
use super::packet::{Beacon, BeaconError, DecodeError, PACKET_BYTES_MAX, Packet, Query};
use super::schedule::{RESPONSE_GAP, RESPONSE_GAP_DIVISOR, RESPONSE_JITTER, Schedule};
use crate::{Announcement, ClusterScope, StrategyAddress};

/// A signer and verifier of beacons that uses real Ed25519 signatures and counts its verifications.
struct Seal {
    pair: Option<Ed25519KeyPair>,
    public: Vec<u8>,
    checks: AtomicU32,
}

impl ClusterSeal for Seal {
    fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.pair.as_ref()?.sign(message).as_ref().try_into().ok()
    }

    fn is_sealed(&self, message: &[u8], seal: &[u8]) -> bool {
        self.checks.fetch_add(1, Ordering::Relaxed);
        UnparsedPublicKey::new(&ED25519, &self.public).verify(message, seal).is_ok()
    }
}

fn seal(seed: u8) -> Seal {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
    Seal { public: pair.public_key().as_ref().to_vec(), pair: Some(pair), checks: AtomicU32::new(0) }
}

fn scope(id: &str, seed: u8) -> (ClusterScope, Arc<Seal>) {
    let seal = Arc::new(seal(seed));
    (ClusterScope { id: id.to_owned(), seal: seal.clone() }, seal)
}

fn announcement(node: u16, generation: u64, addresses: &str) -> Announcement {
    let boot =
        Boot { node: format!("c{node}").parse().unwrap(), generation: Generation::from_u64(generation) };
    Announcement { boot, addresses: addresses.parse().unwrap() }
}

fn beacon(scope: &ClusterScope, announcement: &Announcement, revision: u64) -> Vec<u8> {
    Beacon::new(scope, announcement, revision, 20_000).packets(scope).unwrap().remove(0)
}

fn start() -> Instant {
    tokio::time::Instant::now().into_std()
}

#[test]
fn packets_match_recorded_bytes() {
    let (scope, _) = scope("ours", 1);
    let packet = beacon(&scope, &announcement(1, 5, "10.0.0.1:7000"), 3);
    let hex: String = packet.iter().map(|byte| format!("{byte:02x}")).collect();
    let (body, seal) = hex.split_at(hex.len() - 2 * SEAL_BYTES);
    // `phlx`, version 1, kind 1; then "ours", "c1", 5, 3, 20,000, and the address list as a string.
    assert_eq!(
        body,
        "70686c780101046f757273026331050\
         3a09c01177068616c616e783a2f2f31302e302e302e313a37303030"
    );
    assert_eq!(seal, RECORDED_SEAL);
    assert_eq!(Query::packet("ours").unwrap(), b"phlx\x01\x02\x04ours");
    assert_eq!(Query::packet(&"c".repeat(129)), None);
}

/// The expected signature of the test beacon, made with the key whose seed is 32 bytes with the value 1. It
/// can be recorded because Ed25519 signatures are deterministic (RFC 8032).
const RECORDED_SEAL: &str = "6e41fe03f3639e8362a145a819be28210935a1c4c0e94bd46c61815325b246da\
    fb6f2b41c8f03ce8e073dbdc482e4853b012db9da66de9bc817d097df7270203";

#[test]
fn malformed_packets_and_other_versions_are_rejected() {
    let (scope, _) = scope("ours", 1);
    let packet = beacon(&scope, &announcement(1, 5, "10.0.0.1:7000"), 3);
    for length in 0..packet.len() {
        assert!(Packet::decode(&packet[..length]).is_err(), "{length}");
    }
    assert_eq!(Packet::decode(&[&packet[..], &[0]].concat()), Err(DecodeError::Malformed));
    let mut later = packet.clone();
    later[4] = 2;
    assert_eq!(Packet::decode(&later), Err(DecodeError::Version));
    let long = [&packet[..], &[0; PACKET_BYTES_MAX]].concat();
    assert_eq!(Packet::decode(&long), Err(DecodeError::Malformed));
}

#[test]
fn addresses_that_do_not_fit_are_dropped_from_the_end() {
    let (scope, _) = scope("ours", 1);
    let addresses: Vec<_> = (0..16).map(|n| format!("{}{n}.example:7000", "a".repeat(55))).collect();
    let packet = beacon(&scope, &announcement(1, 5, &addresses.join(",")), 3);
    assert!(packet.len() <= PACKET_BYTES_MAX);
    let Ok(Packet::Beacon { beacon, .. }) = Packet::decode(&packet) else { panic!("expected a beacon") };
    let kept = beacon.addresses.len();
    assert!((8..16).contains(&kept));
    assert_eq!(beacon.addresses, addresses[..kept].join(",").parse::<AddressList>().unwrap());
    let scope = ClusterScope { id: "c".repeat(PACKET_BYTES_MAX), ..scope };
    assert_eq!(
        Beacon::new(&scope, &announcement(1, 5, "a"), 1, 1).packets(&scope),
        Err(BeaconError::TooLong)
    );
    let worker = Arc::new(Seal { pair: None, ..seal(1) });
    let scope = ClusterScope { id: "ours".to_owned(), seal: worker };
    assert_eq!(
        Beacon::new(&scope, &announcement(1, 5, "a"), 1, 1).packets(&scope),
        Err(BeaconError::Unsealed)
    );
}

#[test]
fn signature_checks_are_rate_limited() {
    let ((scope, seal), (forger, _)) = (scope("ours", 1), scope("ours", 2));
    let (mut table, start) = (NodeTable::new(scope.clone()), start());
    let checks = || seal.checks.load(Ordering::Relaxed);
    // A repeated beacon, genuine or forged, is verified only once.
    let genuine = beacon(&scope, &announcement(1, 1, "10.0.0.1"), 1);
    assert_eq!(table.handle_packet(start, 1, &genuine), Reaction::Changed);
    let forged = beacon(&forger, &announcement(2, 1, "10.0.0.2"), 1);
    for _ in 0..10_000 {
        assert_eq!(table.handle_packet(start, 1, &genuine), Reaction::Nothing);
        assert_eq!(table.handle_packet(start, 1, &forged), Reaction::Nothing);
    }
    assert_eq!(checks(), 2);
    // Distinct beacons are verified up to the limit, and again in the next second.
    for revision in 2..1_000 {
        table.handle_packet(start, 1, &beacon(&forger, &announcement(2, 1, "10.0.0.2"), revision));
    }
    assert_eq!(checks(), CHECKS_PER_SECOND_MAX);
    assert!(table.ignored().unchecked > 0);
    let next = beacon(&scope, &announcement(1, 1, "10.0.0.9"), 2);
    assert_eq!(table.handle_packet(start, 1, &next), Reaction::Nothing);
    assert_eq!(table.handle_packet(start + Duration::from_secs(1), 1, &next), Reaction::Changed);
    // The known node stays in the table throughout.
    assert_eq!(table.nodes().count(), 1);
}

/// A message signer for a cluster that is rotating its secret. It holds one signing key for each of the two
/// secrets.
struct RotatingSeal([Arc<Seal>; 2]);

impl ClusterSeal for RotatingSeal {
    fn seal(&self, message: &[u8]) -> Option<[u8; SEAL_BYTES]> {
        self.0[0].seal(message)
    }

    fn is_sealed(&self, message: &[u8], seal: &[u8]) -> bool {
        self.0.iter().any(|each| each.is_sealed(message, seal))
    }

    fn seal_by_each(&self, message: &[u8]) -> Vec<[u8; SEAL_BYTES]> {
        self.0.iter().filter_map(|each| each.seal(message)).collect()
    }
}

#[test]
fn node_with_two_secrets_is_found_with_either() {
    let ((old, old_seal), (new, new_seal)) = (scope("ours", 1), scope("ours", 2));
    let both =
        ClusterScope { seal: Arc::new(RotatingSeal([new_seal.clone(), old_seal.clone()])), ..old.clone() };
    let beacons = Beacon::new(&both, &announcement(1, 5, "10.0.0.1:7000"), 3, 20_000).packets(&both).unwrap();
    assert_eq!(beacons.len(), 2);
    for (scope, seals) in [(old, vec![&old_seal]), (new, vec![&new_seal]), (both, vec![&new_seal, &old_seal])]
    {
        let mut table = NodeTable::new(scope);
        let checks = || seals.iter().map(|seal| seal.checks.load(Ordering::Relaxed)).sum::<u32>();
        let reactions: Vec<_> =
            beacons.iter().map(|beacon| table.handle_packet(start(), 1, beacon)).collect();
        assert_eq!(
            reactions.iter().filter(|reactions| **reactions == Reaction::Changed).count(),
            1,
            "{reactions:?}"
        );
        let (checked, ignored) = (checks(), table.ignored());
        // Once the beacon is known, a repeat changes nothing, whichever secret signed it.
        for beacon in beacons.iter().cycle().take(10) {
            assert_eq!(table.handle_packet(start(), 1, beacon), Reaction::Nothing);
        }
        assert_eq!((checks(), table.ignored()), (checked, ignored));
        assert_eq!(table.nodes().count(), 1);
    }
}

#[test]
fn full_table_evicts_least_recently_seen_node() {
    let (scope, _) = scope("ours", 1);
    let (mut table, start) = (NodeTable::new(scope.clone()), start());
    for node in 0..u16::try_from(NODES_MAX + 3).unwrap() {
        let now = start + Duration::from_millis(10) * node.into();
        table.handle_packet(now, 1, &beacon(&scope, &announcement(node, 1, "10.0.0.1"), 1));
    }
    assert_eq!(table.nodes().count(), NODES_MAX);
    let has = |node: &str| table.nodes().any(|entry| entry.boot.node.as_str() == node);
    assert!(!has("c0") && !has("c2") && has("c3") && has("c258"));
}

#[test]
fn own_beacons_are_ignored() {
    let (scope, seal) = scope("ours", 1);
    let (mut table, start) = (NodeTable::new(scope.clone()), start());
    let own = announcement(1, 1, "10.0.0.1");
    let packet = beacon(&scope, &own, 1);
    table.handle_packet(start, 1, &packet);
    assert_eq!(table.nodes().count(), 1);
    table.set_own([own.boot].into());
    assert_eq!(table.nodes().count(), 0);
    assert_eq!(table.handle_packet(start, 1, &packet), Reaction::Nothing);
    assert_eq!((table.nodes().count(), seal.checks.load(Ordering::Relaxed)), (0, 1));
}

#[test]
fn multicast_addresses_are_validated() {
    let build = |text: &str| text.parse::<StrategyAddress>().unwrap().strategy();
    for text in [
        "phalanx://;discover=multicast",
        "phalanx:///;discover=multicast;refresh=infinity",
        "phalanx://239.1.2.3,[ff15::1]:9;discover=multicast;interface=eth0,10.0.0.1,fe80::1;ttl=255;loop=off",
        "phalanx://[ff02::1234];discover=multicast;interval=100ms;mode=listen;loop=on",
    ] {
        assert!(build(text).is_ok(), "{text}");
    }
    for (text, expected) in [
        ("phalanx://10.0.0.1;discover=multicast", "not a multicast group"),
        ("phalanx://group.example;discover=multicast", "not the IP address"),
        ("phalanx://239.1.2.3,239.1.2.4;discover=multicast", "two groups"),
        ("phalanx:///path;discover=multicast", "no path"),
        ("phalanx://;discover=multicast;ttl=0", "ttl=0"),
        ("phalanx://;discover=multicast;loop=yes", "on or off"),
        ("phalanx://;discover=multicast;interval=61s", "100ms to 60s"),
        ("phalanx://;discover=multicast;interval=infinity", "100ms to 60s"),
        ("phalanx://;discover=multicast;mode=mute", "both, announce or listen"),
        ("phalanx://;discover=multicast;volume=11", "volume"),
    ] {
        let error = build(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

/// An input to the node table in the property test.
#[derive(Debug, Clone)]
enum Action {
    Beacon { node: u16, generation: u64, revision: u64, address: u8, seed: u8, cluster: bool },
    Query { cluster: bool },
    Junk(Vec<u8>),
    Wait(Duration),
}

fn any_action() -> impl Strategy<Value = Action> {
    let beacon = (
        0..4_u16,
        1..3_u64,
        1..5_u64,
        0..3_u8,
        prop_oneof![4 => Just(1_u8), 1 => Just(2)],
        prop::bool::weighted(0.9),
    );
    prop_oneof![
        6 => beacon.prop_map(|(node, generation, revision, address, seed, cluster)| {
            Action::Beacon { node, generation, revision, address, seed, cluster }
        }),
        1 => any::<bool>().prop_map(|cluster| Action::Query { cluster }),
        1 => prop::collection::vec(any::<u8>(), 0..80).prop_map(Action::Junk),
        2 => (0..25_000_u64).prop_map(|wait_ms| Action::Wait(Duration::from_millis(wait_ms))),
    ]
}

/// The model's entry for a node: generation, revision, address, and the time of its last beacon.
type ModelEntry = (u64, u64, String, Instant);

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn table_matches_model_of_genuine_beacons(actions in prop::collection::vec(any_action(), 0..60)) {
        let names = ["ours", "theirs"];
        let scopes: Vec<_> = [1, 2].map(|seed| names.map(|name| scope(name, seed).0)).into();
        let (mut table, mut now) = (NodeTable::new(scopes[0][0].clone()), start());
        let mut model: BTreeMap<u16, ModelEntry> = BTreeMap::new();
        for action in actions {
            match action {
                Action::Wait(wait) => {
                    now += wait;
                    model.retain(|_, known| now < known.3 + Duration::from_secs(20));
                    table.handle_timeout(now);
                }
                Action::Junk(bytes) => prop_assert_eq!(table.handle_packet(now, 1, &bytes), Reaction::Nothing),
                Action::Query { cluster } => {
                    let packet = Query::packet(names[usize::from(!cluster)]).unwrap();
                    let expected = if cluster { Reaction::Queried } else { Reaction::Nothing };
                    prop_assert_eq!(table.handle_packet(now, 1, &packet), expected);
                }
                Action::Beacon { node, generation, revision, address, seed, cluster } => {
                    let address = if address == 0 { String::new() } else { format!("10.0.0.{address}") };
                    let scope = &scopes[usize::from(seed - 1)][usize::from(!cluster)];
                    let packet = beacon(scope, &announcement(node, generation, &address), revision);
                    let entry = (generation, revision, address, now);
                    let is_genuine = cluster && seed == 1;
                    let is_newer = |known: &ModelEntry| (known.0, known.1) < (entry.0, entry.1);
                    let is_repeat = |known: &ModelEntry| (known.0, known.1, &known.2) == (entry.0, entry.1, &entry.2);
                    let is_accepted = is_genuine && model.get(&node).is_none_or(is_newer);
                    let expected = if is_accepted { Reaction::Changed } else { Reaction::Nothing };
                    prop_assert_eq!(table.handle_packet(now, 1, &packet), expected);
                    if is_accepted || is_genuine && model.get(&node).is_some_and(is_repeat) {
                        model.insert(node, entry);
                    }
                }
            }
            let actual: Vec<_> = table.nodes().map(|node| (node.boot.node.to_string(), node.addresses.to_string())).collect();
            let expected = model.iter().filter(|(_, known)| !known.2.is_empty());
            let expected: Vec<_> = expected.map(|(node, known)| (format!("c{node}"), format!("phalanx://{}", known.2))).collect();
            prop_assert_eq!(actual, expected);
            let next = model.values().map(|known| known.3 + Duration::from_secs(20)).min();
            prop_assert_eq!(table.poll_timeout(), next);
        }
    }

    #[test]
    fn arbitrary_and_corrupted_packets_are_handled(
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        kind in 0..4_u8,
        at in any::<prop::sample::Index>(),
        bit in 0..8_u8,
    ) {
        let _ = Packet::decode(&bytes);
        let _ = Packet::decode(&[b"phlx\x01".as_slice(), &[kind], &bytes].concat());
        // A genuine beacon with one flipped bit is rejected.
        let (scope, _) = scope("ours", 1);
        let mut packet = beacon(&scope, &announcement(1, 5, "10.0.0.1:7000,[::1]:9"), 3);
        let at = at.index(packet.len());
        packet[at] ^= 1 << bit;
        let mut table = NodeTable::new(scope);
        prop_assert_eq!(table.handle_packet(start(), 1, &packet), Reaction::Nothing);
        prop_assert_eq!(table.nodes().count(), 0);
    }

    #[test]
    fn queries_cannot_exceed_the_beacon_rate_limit(
        interval_ms in 100..60_000_u64,
        queries in prop::collection::vec(0..2_000_u64, 0..200),
        seed: u64,
    ) {
        let (interval, entropy) = (Duration::from_millis(interval_ms), Counting(AtomicU32::new(seed as u32)));
        let (mut schedule, mut now) = (Schedule::new(interval), start());
        schedule.handle_query(now, &entropy);
        prop_assert_eq!(schedule.poll_timeout(), None);
        schedule.begin(now);
        let mut last = None;
        let gap_min = RESPONSE_GAP.min(interval / RESPONSE_GAP_DIVISOR);
        for wait_ms in queries {
            let queried_at = now + Duration::from_millis(wait_ms);
            while let Some(next) = schedule.poll_timeout().filter(|next| *next <= queried_at) {
                prop_assert!(schedule.handle_timeout(next, &entropy));
                if let Some(last) = last.replace(next) {
                    prop_assert!((gap_min..=interval).contains(&(next - last)), "{:?}", next - last);
                }
            }
            now = queried_at;
            schedule.handle_query(now, &entropy);
            // After a query, the next beacon is due within the response jitter, or at the minimum gap after
            // the last beacon if that is later.
            let soon = (now + RESPONSE_JITTER).max(last.map_or(now, |last| last + gap_min));
            prop_assert!(schedule.poll_timeout().is_some_and(|next| next <= soon));
        }
    }
}

/// A deterministic random source that counts up from a seed.
struct Counting(AtomicU32);

impl Entropy for Counting {
    fn fill(&self, bytes: &mut [u8]) {
        for byte in bytes {
            let draw = self.0.fetch_add(0x9e37_79b9, Ordering::Relaxed);
            *byte = (draw >> 24) as u8;
        }
    }
}
