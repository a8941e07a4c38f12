//! Fuzzes the parsers of job files and peer lists. A valid job must be representable as a job file again, and
//! an invalid one must yield at least one error.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_base::saved_text;
use phalanx_discovery::StaticPeers;
use phalanx_operator::forms::{file_of, job_of};

fuzz_target!(|bytes: &[u8]| {
    let Ok(text) = saved_text(bytes) else { return };
    if let Ok(peers) = StaticPeers::parse(&text) {
        assert!(peers.addresses().len() <= StaticPeers::PEERS_MAX);
    }
    let Ok(table) = text.parse::<toml::Table>() else { return };
    match job_of(table) {
        Err(errors) => assert!(!errors.is_empty()),
        Ok(job) => {
            let file = file_of(&job);
            assert!(file.is_whole, "{}", file.text);
        }
    }
});
