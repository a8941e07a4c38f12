//! Fuzzes metadata replication by corrupting the messages between two control nodes. Both nodes must keep
//! running and stay within their size limits.

#![cfg_attr(libfuzzer, no_main)]
#![expect(clippy::disallowed_methods, reason = "the state machines need some instant to count from")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use fuzz::fuzz_target;
use phalanx_base::{Boot, Generation, NodeId};
use phalanx_metadata::{Key, MESSAGE_BYTES_MAX, Message, Metadata, MetadataConfig, Rule, Table};

/// The number of rounds. In each round, both nodes send all their pending messages.
const ROUNDS: u8 = 20;

const UNIX_MS: u64 = 1_700_000_000_000;

// Each change is a message number, an offset in that message, and a byte to XOR there.
fuzz_target!(|changes: Vec<(u8, u16, u8)>| {
    let (Ok(table), Ok(anna), Ok(bela)) = (Table::new("jobs"), NodeId::new("anna"), NodeId::new("bela"))
    else {
        panic!("the table and node names are valid");
    };
    let Ok(key) = Key::new(table.clone(), "nightly") else { panic!("the key is valid") };
    let config = MetadataConfig { tables: [(table, Rule::LastWriter)].into(), ..MetadataConfig::default() };
    let boots = [anna, bela].map(|node| Boot { node, generation: Generation::from_u64(1) });
    let live = boots.each_ref().map(|boot| boot.node.clone());
    let mut now = Instant::now();
    let mut nodes = boots.each_ref().map(|boot| Metadata::new(boot.clone(), config.clone(), now, UNIX_MS, 1));
    for (node, value) in nodes.iter_mut().zip(["at two", "at three"]) {
        node.handle_roster(now, &boots, &live);
        boots.iter().for_each(|peer| node.handle_peer_up(now, peer));
        assert!(node.set(now, UNIX_MS, &key, Bytes::from(value)).is_ok());
    }
    let mut number = 0_u8;
    for round in 1..=ROUNDS {
        now += Duration::from_millis(100);
        let unix_ms = UNIX_MS + 100 * u64::from(round);
        for from in [0, 1] {
            nodes[from].handle_timeout(now, unix_ms);
            while let Some(transmit) = nodes[from].poll_transmit() {
                let mut message = transmit.message.encode().to_vec();
                assert!(message.len() <= MESSAGE_BYTES_MAX);
                for (_, at, change) in changes.iter().filter(|(of, ..)| *of == number) {
                    let at = usize::from(*at) % message.len();
                    message[at] ^= change;
                }
                number = number.saturating_add(1);
                if let Ok(message) = Message::decode(&message) {
                    assert_eq!(Message::decode(&message.encode()).as_ref(), Ok(&message));
                    // A corrupt message may be rejected. Both nodes continue either way.
                    let _ = nodes[1 - from].handle_message(now, unix_ms, &boots[from].node, message);
                }
            }
        }
    }
    for node in &nodes {
        assert!(node.status().bytes <= config.limits.total_bytes_max);
    }
});
