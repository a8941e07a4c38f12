//! Answers DNS queries from the catalog. The zone is authoritative, does no recursion, and does no I/O.
//!
//! | name under the domain | records |
//! |---|---|
//! | `JOB.service` | A and AAAA of the endpoints, and SRV of their first port |
//! | `_PORT._tcp.JOB.service`, or `_udp` | SRV of the named port |
//! | `ADDRESS.addr` | the A or AAAA record of an SRV target |

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{NS, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable;
use phalanx_base::sorted::SortedSet;

use super::catalog::{Catalog, ServiceEndpoint};

/// How many seconds a client may cache an answer, including a negative one.
const TTL: u32 = 1;

/// The maximum size of a response over UDP, whatever the client offers.
const UDP_BYTES_MAX: u16 = 4_096;

/// The maximum number of records in an answer. With names of usual length, they fit in a response over TCP.
const ANSWERS_MAX: usize = 480;

/// The maximum length of the domain. With it, the longest job and port names stay within the 255 bytes of a name.
const DOMAIN_BYTES_MAX: usize = 64;

/// The DNS zone of a cluster's services. It is parsed from its domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zone(Name);

impl FromStr for Zone {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        match Name::from_ascii(format!("{text}.")) {
            Ok(name) if text.len() <= DOMAIN_BYTES_MAX && text.split('.').all(is_label) => Ok(Self(name)),
            _ => Err(format!(
                "use a domain name of at most {DOMAIN_BYTES_MAX} characters, such as shop.internal"
            )),
        }
    }
}

impl Zone {
    /// Returns the response to a packet, or `None` if it deserves none. The records are rotated by `turn`, so that
    /// clients that use the first one spread over all.
    #[must_use]
    pub fn respond(&self, catalog: &Catalog, packet: &[u8], is_udp: bool, turn: usize) -> Option<Vec<u8>> {
        let header = Header::from_bytes(packet).ok().filter(|it| it.message_type == MessageType::Query)?;
        let mut response = Message::response(header.id, header.op_code);
        response.metadata = Metadata::response_from_request(&header.metadata);
        let Ok(request) = Message::from_vec(packet) else {
            response.metadata.response_code = ResponseCode::FormErr;
            return response.to_vec().ok();
        };
        if request.edns.is_some() {
            response.edns.insert(Edns::new()).set_max_payload(UDP_BYTES_MAX);
        }
        response.queries.extend(request.queries.first().cloned());
        response.metadata.response_code = match &request.queries[..] {
            _ if request.version() > 0 => ResponseCode::BADVERS,
            _ if header.op_code != OpCode::Query => ResponseCode::NotImp,
            [query] => self.answer(catalog, query, turn, &mut response),
            _ => ResponseCode::FormErr,
        };
        let bytes_max = if is_udp { request.max_payload().min(UDP_BYTES_MAX) } else { u16::MAX };
        encode(response, bytes_max.into())
    }

    fn answer(&self, catalog: &Catalog, query: &Query, turn: usize, response: &mut Message) -> ResponseCode {
        let is_transfer = matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
        if query.query_class != DNSClass::IN || is_transfer || !self.0.zone_of(&query.name) {
            return ResponseCode::Refused;
        }
        let labels = query.name.iter().take(query.name.iter().len() - self.0.iter().len());
        // A dot inside a label must not pass for a separator.
        let labels =
            labels.map(|label| String::from_utf8_lossy(label).to_ascii_lowercase().replace('.', "?"));
        let (mut data, code) = match self.lookup(catalog, &labels.collect::<Vec<_>>().join(".")) {
            Ok(data) => (data, ResponseCode::NoError),
            Err(ResponseCode::NXDomain) => (Vec::new(), ResponseCode::NXDomain),
            Err(code) => return code,
        };
        response.metadata.authoritative = true;
        // RFC 8482 allows one set of records as the answer to ANY.
        let first = data.first().map(RData::record_type).filter(|_| query.query_type == RecordType::ANY);
        data.retain(|data| data.record_type() == first.unwrap_or(query.query_type));
        if data.is_empty() {
            response.add_authority(Record::from_rdata(self.0.clone(), TTL, self.soa()));
        }
        let by = turn.checked_rem(data.len()).unwrap_or(0);
        data.rotate_left(by);
        let mut targets = SortedSet::new();
        for data in data.into_iter().take(ANSWERS_MAX) {
            if let RData::SRV(SRV { target, .. }) = &data
                && let Some(address) =
                    target.iter().next().and_then(|label| address_of(str::from_utf8(label).ok()?))
                && targets.insert(address)
            {
                response.add_additional(Record::from_rdata(target.clone(), TTL, address.into()));
            }
            response.add_answer(Record::from_rdata(query.name.clone(), TTL, data));
        }
        code
    }

    /// Returns all records of a name that is relative to the domain. A name that has only descendants has none.
    fn lookup(&self, catalog: &Catalog, name: &str) -> Result<Vec<RData>, ResponseCode> {
        match name {
            "" => return Ok(vec![self.soa(), RData::NS(NS(self.0.clone()))]),
            "service" | "addr" => return Ok(Vec::new()),
            _ => {}
        }
        if let Some(label) = name.strip_suffix(".addr") {
            return address_of(label).map(|address| vec![address.into()]).ok_or(ResponseCode::NXDomain);
        }
        let (port, job) = match name.splitn(3, '.').collect::<Vec<_>>()[..] {
            [port, "_tcp" | "_udp", job] if port.starts_with('_') => (Some(&port[1..]), job),
            _ => (None, name),
        };
        let Some(service) = catalog.services.iter().find(|service| service.dns_name == job) else {
            let protocol = name.strip_prefix("_tcp.").or(name.strip_prefix("_udp."));
            let has_descendant = catalog.services.iter().any(|service| {
                protocol == Some(service.dns_name.as_str())
                    || service.dns_name.strip_suffix(name).is_some_and(|rest| rest.ends_with('.'))
            });
            return match (has_descendant, catalog.is_known) {
                (true, _) => Ok(Vec::new()),
                (false, true) => Err(ResponseCode::NXDomain),
                (false, false) => Err(ResponseCode::ServFail),
            };
        };
        // On a failure, a proxy keeps its servers or asks another control node.
        if service.endpoints.is_empty() && !service.is_complete {
            return Err(ResponseCode::ServFail);
        }
        let addresses = service.endpoints.iter().filter(|_| port.is_none()).map(|endpoint| endpoint.address);
        let mut data: Vec<RData> = addresses.collect::<SortedSet<_>>().into_iter().map(RData::from).collect();
        data.extend(service.endpoints.iter().filter_map(|endpoint| self.srv(endpoint, port)));
        Ok(data)
    }

    /// Returns the SRV record of an endpoint's named port, or of its first port.
    fn srv(&self, endpoint: &ServiceEndpoint, port: Option<&str>) -> Option<RData> {
        let (_, number) = endpoint.ports.iter().find(|(name, _)| port.is_none_or(|port| port == name))?;
        let target = self.0.prepend_label("addr").ok()?.prepend_label(label_of(endpoint.address)).ok()?;
        Some(RData::SRV(SRV::new(1, 1, *number, target)))
    }

    fn soa(&self) -> RData {
        RData::SOA(SOA::new(self.0.clone(), self.0.clone(), 1, 3_600, 600, 86_400, TTL))
    }
}

fn label_of(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string().replace('.', "-"),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

fn address_of(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse::<Ipv4Addr>().ok().map(IpAddr::V4);
    let v6 = || Some(IpAddr::V6(Ipv6Addr::from_bits(u128::from_str_radix(label, 16).ok()?)));
    v4.or_else(v6).filter(|address| label_of(*address) == label)
}

/// Encodes a response within `bytes_max`. Omits the additional records first, and then truncates the answer.
fn encode(mut response: Message, bytes_max: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = response.to_vec().ok()?;
        // The encoder itself truncates a message at 64 KiB.
        let is_cut = Header::from_bytes(&bytes).ok()?.truncation && !response.truncation;
        if bytes.len() <= bytes_max && !is_cut {
            return Some(bytes);
        }
        if std::mem::take(&mut response.additionals).is_empty() {
            if response.answers.is_empty() && response.authorities.pop().is_none() {
                return None;
            }
            let count = response.answers.len();
            response.answers.truncate((count * bytes_max / bytes.len()).min(count.saturating_sub(1)));
            response.metadata.truncation = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use phalanx_supervision::{Attempt, InstanceName};
    use proptest::prelude::*;

    use super::super::catalog::ServiceInfo;
    use super::*;
    use ResponseCode::{NXDomain, NoError, Refused, ServFail};

    fn catalog() -> Catalog {
        let endpoint = |index: u16| ServiceEndpoint {
            instance: InstanceName::Index(index.into()),
            attempt: Attempt(1),
            worker: "w".parse().unwrap(),
            address: if index == 2 { "fd00::1" } else { "10.0.0.5" }.parse().unwrap(),
            ports: vec![("http".to_owned(), 20_000 + index), ("admin".to_owned(), 30_000 + index)],
        };
        let service = |(job, count, is_complete): (&str, u16, bool)| {
            let (job, endpoints) = (job.parse().unwrap(), (0..count).map(endpoint).collect());
            ServiceInfo { dns_name: super::super::dns_name::dns_name(&job), job, endpoints, is_complete }
        };
        let services = [("big", 300, true), ("down", 0, true), ("new", 0, false), ("shop/web", 3, true)];
        Catalog { is_known: true, services: services.map(service).into() }
    }

    fn query(name: &str, kind: RecordType, edns: Option<u16>, is_udp: bool) -> (Message, usize) {
        let mut request = Message::new(7, MessageType::Query, OpCode::Query);
        request.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        if let Some(bytes) = edns {
            request.edns.insert(Edns::new()).set_max_payload(bytes);
        }
        let zone: Zone = "phalanx".parse().unwrap();
        let bytes = zone.respond(&catalog(), &request.to_vec().unwrap(), is_udp, 0).unwrap();
        (Message::from_vec(&bytes).unwrap(), bytes.len())
    }

    #[test]
    fn each_name_has_the_right_code_and_records() {
        use RecordType::{A, AAAA, SOA, SRV, TXT};
        for (name, kind, code, count, first) in [
            ("WEB.shop.Service.PHALANX.", A, NoError, 1, "10.0.0.5"),
            ("web.shop.service.phalanx.", AAAA, NoError, 1, "fd00::1"),
            ("web.shop.service.phalanx.", SRV, NoError, 3, "1 1 20000 10-0-0-5.addr.phalanx."),
            ("_admin._tcp.web.shop.service.phalanx.", SRV, NoError, 3, "1 1 30000 10-0-0-5.addr.phalanx."),
            ("fd000000000000000000000000000001.addr.phalanx.", AAAA, NoError, 1, "fd00::1"),
            ("phalanx.", SOA, NoError, 1, "phalanx. phalanx. 1 3600 600 86400 1"),
            ("10-0-0-5.addr.phalanx.", AAAA, NoError, 0, ""),
            ("web.shop.service.phalanx.", TXT, NoError, 0, ""),
            ("shop.service.phalanx.", A, NoError, 0, ""),
            ("_tcp.web.shop.service.phalanx.", SRV, NoError, 0, ""),
            ("_http._tcp.down.service.phalanx.", SRV, NoError, 0, ""),
            ("hop.service.phalanx.", A, NXDomain, 0, ""),
            ("10.0.0.5.addr.phalanx.", A, NXDomain, 0, ""),
            ("new.service.phalanx.", A, ServFail, 0, ""),
            ("example.com.", A, Refused, 0, ""),
        ] {
            let (response, _) = query(name, kind, None, true);
            let data = response.answers.first().map(|record| record.data.to_string()).unwrap_or_default();
            assert_eq!(
                (response.response_code, response.answers.len(), &*data),
                (code, count, first),
                "{name}"
            );
            let is_negative = count == 0 && matches!(code, NoError | NXDomain);
            assert_eq!(response.authorities.len(), usize::from(is_negative), "{name}");
            assert_eq!(
                (response.queries[0].name.to_ascii(), response.recursion_available),
                (name.into(), false)
            );
        }
    }

    #[test]
    fn large_answer_is_truncated_over_udp_and_complete_over_tcp() {
        let big = |edns, is_udp| query("big.service.phalanx.", RecordType::SRV, edns, is_udp);
        for (edns, bytes_max) in [(None, 512), (Some(1_232), 1_232), (Some(u16::MAX), 4_096)] {
            let (response, bytes) = big(edns, true);
            assert!(response.truncation && (bytes_max * 3 / 4..=bytes_max).contains(&bytes), "{bytes}");
            assert_eq!(response.edns.is_some(), edns.is_some());
        }
        let (response, _) = big(None, false);
        assert_eq!(
            (response.truncation, response.answers.len(), response.additionals.len()),
            (false, 300, 2)
        );
    }

    proptest! {
        #[test]
        fn malformed_packet_gets_a_small_response_or_none(packet in prop::collection::vec(0..4_u8, 0..60)) {
            let response = "phalanx".parse::<Zone>().unwrap().respond(&Catalog::default(), &packet, true, 0);
            prop_assert!(response.is_none_or(|bytes| bytes.len() <= 512));
        }
    }
}
