//! Builds the etcd strategy from a strategy address.

use std::time::Duration;

use super::{Etcd, PORT};
use crate::{DynDiscover, StrategyAddress, StrategyError};

/// Builds an etcd strategy from a strategy address.
pub(crate) fn from_address(address: &mut StrategyAddress) -> Result<DynDiscover, StrategyError> {
    strategy(address).map(DynDiscover::new)
}

fn strategy(address: &mut StrategyAddress) -> Result<Etcd, StrategyError> {
    let endpoints = address.hosts().iter().map(|(host, port)| (host.clone(), port.unwrap_or(PORT)));
    let mut etcd = Etcd::new(endpoints).map_err(|error| address.invalid(error.to_string()))?;
    if let Some(prefix) = address.path() {
        etcd = etcd.prefix(prefix).map_err(|error| address.invalid(error.to_string()))?;
    }
    match (address.take("user"), address.take("password-file")) {
        (None, None) => {}
        (Some(user), Some(file)) if !user.is_empty() && !file.is_empty() => etcd = etcd.user(user, file),
        _ => {
            return Err(
                address.invalid("user and password-file must be given together and must not be empty")
            );
        }
    }
    let ca_file = address.take("ca-file");
    let has_ca = ca_file.is_some();
    if let Some(file) = ca_file {
        etcd = etcd.ca_file(file);
    }
    match (address.take("cert-file"), address.take("key-file")) {
        (None, None) => {}
        (Some(certificate), Some(key)) if has_ca => etcd = etcd.identity(certificate, key),
        _ => return Err(address.invalid("a client certificate needs all of cert-file, key-file and ca-file")),
    }
    if let Some(text) = address.take("ttl") {
        let seconds = text.strip_suffix('s').and_then(|number| number.parse().ok()).map(Duration::from_secs);
        let ttl = seconds.filter(|ttl| (Etcd::TTL_MIN..=Etcd::TTL_MAX).contains(ttl));
        etcd = etcd.ttl(ttl.ok_or_else(|| address.invalid(format!("ttl={text}: expected 2s to 3600s")))?);
    }
    Ok(etcd.refresh(address.take_refresh()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Etcd, String> {
        let mut address: StrategyAddress = text.parse().map_err(|error: StrategyError| error.to_string())?;
        strategy(&mut address).map_err(|error| error.to_string())
    }

    #[test]
    fn addresses_are_parsed() {
        let etcd = parse("phalanx://10.0.0.1,[::1]:4,etcd-3;discover=etcd").unwrap();
        let endpoints: Vec<String> =
            etcd.endpoints.iter().map(|(host, port)| format!("{host}:{port}")).collect();
        assert_eq!(endpoints, ["10.0.0.1:2379", "[::1]:4", "etcd-3:2379"]);
        assert_eq!((etcd.prefix.as_str(), etcd.ttl.as_secs(), etcd.scheme()), ("/phalanx", 15, "http"));
        assert_eq!((etcd.user, etcd.refresh), (None, crate::Refresh::default()));
        let etcd = parse(
            "phalanx://a/media/x;discover=etcd;user=u;password-file=/p;ca-file=/c;cert-file=/d;key-file=/k;ttl=60s;\
             refresh=infinity",
        );
        let etcd = etcd.unwrap();
        assert_eq!((etcd.prefix.as_str(), etcd.ttl.as_secs(), etcd.scheme()), ("/media/x", 60, "https"));
        assert_eq!(etcd.user, Some(("u".to_owned(), "/p".into())));
        assert_eq!(etcd.tls.identity, Some(("/d".into(), "/k".into())));
        assert_eq!(etcd.refresh, crate::Refresh::Once);
    }

    #[test]
    fn invalid_addresses_are_rejected_with_a_reason() {
        let many = vec!["a"; 17].join(",");
        for (text, expected) in [
            ("phalanx://;discover=etcd", "members"),
            (&format!("phalanx://{many};discover=etcd"), "members"),
            ("phalanx://a/;discover=etcd", "prefix"),
            ("phalanx://a/b c;discover=etcd", "prefix"),
            ("phalanx://a;discover=etcd;user=u", "password-file"),
            ("phalanx://a;discover=etcd;user=;password-file=p", "password-file"),
            ("phalanx://a;discover=etcd;cert-file=c;key-file=k", "ca-file"),
            ("phalanx://a;discover=etcd;ca-file=a;key-file=k", "cert-file"),
            ("phalanx://a;discover=etcd;ttl=1s", "2s"),
            ("phalanx://a;discover=etcd;ttl=15", "2s"),
        ] {
            let error = parse(text).map(|_| ()).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
        let address: StrategyAddress = "phalanx://a;discover=etcd;password=x".parse().unwrap();
        assert!(address.strategy().unwrap_err().to_string().contains("unknown parameter"));
    }

    #[test]
    fn preferred_endpoint_is_tried_first() {
        let etcd = parse("phalanx://a,b,c;discover=etcd").unwrap();
        etcd.preferred.store(1, std::sync::atomic::Ordering::Relaxed);
        let order: Vec<String> = etcd.endpoints().map(|(at, (host, _))| format!("{at}{host}")).collect();
        assert_eq!(order, ["1b", "2c", "0a"]);
    }
}
