//! Builds the multicast strategy from a strategy address.

use super::Multicast;
use super::options::{self, INTERVAL_MAX};
use crate::{DynDiscover, Refresh, StrategyAddress, StrategyError};

/// Builds a multicast strategy from a strategy address.
pub(crate) fn from_address(address: &mut StrategyAddress) -> Result<DynDiscover, StrategyError> {
    if address.path().is_some_and(|path| path != "/") {
        return Err(address.invalid(
            "multicast discovery takes groups and no path, as in \
             phalanx://239.255.1.2:17000;discover=multicast",
        ));
    }
    let mut given = Vec::new();
    for (host, port) in address.hosts() {
        let ip = host
            .ip()
            .ok_or_else(|| address.invalid(format!("{host} is not the IP address of a multicast group")))?;
        given.push((ip, *port));
    }
    let groups = options::groups(&given).map_err(|error| address.invalid(error.to_string()))?;
    let mut multicast = Multicast::new().groups(groups).refresh(address.take_refresh()?);
    if let Some(interfaces) = address.take("interface") {
        multicast = multicast.interfaces(interfaces.split(',').filter(|name| !name.is_empty()));
    }
    if let Some(hops_max) = address.take_parsed::<std::num::NonZero<u8>>("ttl")? {
        multicast = multicast.hops_max(hops_max.get());
    }
    multicast = match address.take("loop").as_deref() {
        None | Some("on") => multicast,
        Some("off") => multicast.loops(false),
        Some(other) => return Err(address.invalid(format!("loop={other}: expected on or off"))),
    };
    multicast = match address.take_parsed("interval")? {
        None => multicast,
        Some(Refresh::Every(interval)) if interval <= INTERVAL_MAX => multicast.interval(interval),
        Some(_) => return Err(address.invalid("interval: expected 100ms to 60s")),
    };
    Ok(DynDiscover::new(multicast.mode(address.take_parsed("mode")?.unwrap_or_default())))
}
