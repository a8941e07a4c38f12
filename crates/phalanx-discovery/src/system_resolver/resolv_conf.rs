//! Filters `resolv.conf` for hickory, which rejects the whole file if one entry is invalid.

use std::net::IpAddr;

use phalanx_base::DnsName;

use super::hosts::has_zone;
use crate::invalid_lines::InvalidLine;

/// The name server that the C library uses if `resolv.conf` lists none.
const LOCAL_SERVER: &str = "nameserver 127.0.0.1\n";

/// The numeric `resolv.conf` options that the hickory resolver supports, each with the minimum and maximum
/// that the C library accepts. The limits matter because, for example, a timeout of zero would fail every
/// lookup immediately.
const NUMBERS: [(&str, u32, u32); 3] = [("ndots", 0, 15), ("timeout", 1, 30), ("attempts", 1, 5)];

/// Returns the valid part of a `resolv.conf`, and the lines that had invalid entries.
pub(super) fn usable(text: &[u8]) -> (String, Vec<InvalidLine>) {
    let (mut usable, mut invalid, mut has_server) = (String::new(), Vec::new(), false);
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let content = line.split(|byte| matches!(byte, b'#' | b';')).next().unwrap_or_default();
        let mut skip = |reason: &str| invalid.push(InvalidLine::new(number, content, &reason));
        let content = String::from_utf8_lossy(content);
        let mut fields = content.split_whitespace();
        match fields.next() {
            Some("nameserver") => match fields.next() {
                Some(server) if server.parse::<IpAddr>().is_ok() => {
                    has_server = true;
                    usable += &format!("nameserver {server}\n");
                }
                Some(server) if has_zone(server.as_bytes()) => {
                    skip("a name server address with an interface zone is not supported")
                }
                _ => skip("the name server has no valid IP address"),
            },
            Some(keyword @ ("domain" | "search")) => {
                // Both `.` and `--` mean "no domain".
                let named = fields.filter(|field| !matches!(*field, "." | "--"));
                let (good, bad): (Vec<_>, Vec<_>) = named.partition(|field| DnsName::new(field).is_ok());
                if let Some(field) = bad.first() {
                    skip(&format!("{field:?} is not a valid domain; the other domains are used"));
                }
                if !good.is_empty() || bad.is_empty() {
                    usable += &format!("{keyword} {}\n", good.join(" "));
                }
            }
            Some("options") => {
                for option in fields {
                    match normalize_option(option) {
                        Ok(Some(option)) => usable += &format!("options {option}\n"),
                        Ok(None) => {}
                        Err(()) => {
                            skip(&format!("{option:?} has no valid number; the other options are used"))
                        }
                    }
                }
            }
            // Empty lines, and keywords that are irrelevant here or belong to other platforms.
            None | Some("sortlist" | "lookup" | "family") => {}
            Some(_) => skip("unknown keyword"),
        }
    }
    if !has_server {
        usable += LOCAL_SERVER;
    }
    (usable, invalid)
}

/// Normalizes an option for hickory. Returns `None` if hickory does not support it, and an error if its
/// number is invalid.
fn normalize_option(option: &str) -> Result<Option<String>, ()> {
    let (name, number) = option.split_once(':').unwrap_or((option, ""));
    if name == "edns0" {
        return Ok(Some(name.to_owned()));
    }
    let Some((_, min, max)) = NUMBERS.iter().find(|(known, ..)| *known == name) else {
        return Ok(None);
    };
    let number = number.parse::<u32>().map_err(|_| ())?;
    Ok(Some(format!("{name}:{}", number.clamp(*min, *max))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::system_conf::parse_resolv_conf;
    use proptest::prelude::*;

    #[test]
    fn invalid_line_does_not_affect_others() {
        let text = b"# B\xfcro\nnameserver 10.0.0.300\nnameserver fe80::1%eth0\r\nnameserver 10.0.0.53 # ours\n\
            nameserver\nsearch corp.example, media_net.example a..b corp.example\noptions rotate timeout:0 ndots:x ndots:2\n\
            sortlist 10.0.0.0\nnamesever 10.0.0.54\n;\nnameserver fd00::53\n\xff\xfe";
        let (usable, invalid) = usable(text);
        assert_eq!(
            usable,
            "nameserver 10.0.0.53\nsearch media_net.example corp.example\noptions timeout:1\noptions ndots:2\n\
             nameserver fd00::53\n"
        );
        assert_eq!(
            invalid.iter().map(|invalid| invalid.number).collect::<Vec<_>>(),
            [2, 3, 5, 6, 7, 9, 12],
            "{invalid:?}"
        );
        let (config, options) = parse_resolv_conf(usable).unwrap();
        assert_eq!((config.name_servers().len(), config.search().len(), options.ndots), (2, 2, 2));
    }

    #[test]
    fn defaults_match_the_c_library() {
        assert_eq!(usable(b""), (LOCAL_SERVER.to_owned(), vec![]));
        // systemd writes `search .` if there is no domain.
        assert_eq!(usable(b"search .\nnameserver 1.1.1.1").0, "search \nnameserver 1.1.1.1\n");
    }

    proptest! {
        #[test]
        fn hickory_accepts_any_filtered_text(
            text: Vec<u8>,
            lines in "((nameserver|search|domain|options|x)( [a-z0-9.:,_%-]{0,12}){0,3}\n){0,5}",
        ) {
            for text in [&text[..], lines.as_bytes()] {
                prop_assert!(parse_resolv_conf(usable(text).0).is_ok());
            }
        }
    }
}
