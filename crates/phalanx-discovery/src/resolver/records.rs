//! SRV and NAPTR records. Names are kept as unvalidated strings, as in a zone file, so that invalid ones can
//! still be displayed. The code that uses a record validates them.

use std::fmt;

/// A DNS SRV record, which gives the host and port of a service (RFC 2782). It is displayed as in a zone
/// file: `10 50 7001 node-1.example.org.`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SrvRecord {
    /// The record's priority. Targets with lower values are dialed first.
    pub priority: u16,
    /// The record's relative share of connections among records of equal priority.
    pub weight: u16,
    /// The port of the service.
    pub port: u16,
    /// The server's host name. `.` declares that the service is unavailable.
    pub target: String,
}

impl SrvRecord {
    /// Returns whether the record declares that the service is unavailable, which it does with the target
    /// `.`.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        self.target == "."
    }
}

impl fmt::Display for SrvRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.priority, self.weight, self.port, self.target)
    }
}

/// A DNS NAPTR record, which points to the next name to query for a service (RFC 3403). It is displayed as in
/// a zone file: `10 50 "s" "phx+d2q" "" _phx._udp.example.org.`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NaptrRecord {
    /// The record's processing order. Lower values are used first.
    pub order: u16,
    /// The record's rank among records with the same `order`. Lower values are used first.
    pub preference: u16,
    /// The type of the next query: `s` for SRV, `a` for A and AAAA.
    pub flags: String,
    /// The service and its transport, such as `phx+d2q` for Phalanx over QUIC.
    pub services: String,
    /// A rewrite rule that is used instead of `replacement`, or an empty string.
    pub regexp: String,
    /// The next name to query, or `.` if `regexp` is set.
    pub replacement: String,
}

impl fmt::Display for NaptrRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { order, preference, flags, services, regexp, replacement } = self;
        write!(f, "{order} {preference} {flags:?} {services:?} {regexp:?} {replacement}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_printed_as_in_a_zone_file() {
        let srv =
            SrvRecord { priority: 10, weight: 50, port: 7001, target: "node-1.example.org.".to_owned() };
        assert_eq!(srv.to_string(), "10 50 7001 node-1.example.org.");
        assert!(!srv.is_denial() && SrvRecord { target: ".".to_owned(), ..srv }.is_denial());
        let naptr = NaptrRecord {
            order: 1,
            preference: 2,
            flags: "s".to_owned(),
            services: "phx+d2q".to_owned(),
            regexp: "!\"\n!".to_owned(),
            replacement: "_q.example.org.".to_owned(),
        };
        assert_eq!(naptr.to_string(), "1 2 \"s\" \"phx+d2q\" \"!\\\"\\n!\" _q.example.org.");
    }
}
