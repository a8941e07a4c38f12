//! Fuzzes the parsers of hosts, addresses and address lists. Accepted input must round-trip through
//! `Display`.

#![cfg_attr(libfuzzer, no_main)]

use fuzz::fuzz_target;
use phalanx_base::{Address, AddressList, Host};

fuzz_target!(|text: &str| {
    if let Ok(host) = text.parse::<Host>() {
        assert_eq!(host.to_string().parse(), Ok(host));
    }
    if let Ok(address) = text.parse::<Address>() {
        let printed = address.to_string();
        assert!(printed.len() <= Address::LENGTH_MAX);
        assert_eq!(printed.parse(), Ok(address));
    }
    if let Ok(list) = text.parse::<AddressList>() {
        assert!(list.len() <= AddressList::LENGTH_MAX);
        assert_eq!(list.to_string().parse(), Ok(list));
    }
});
