//! Parsers for the configuration values that have their own validation rules.

use std::str::FromStr;
use std::time::Duration;

use phalanx::{Address, Role, StrategyAddress};
use phalanx_operator::forms::{TimeSpan, TimeSpanError};

/// The parsed value of the `audit` setting: whether an operator's action is refused if it cannot be written
/// to the audit log.
pub(super) struct Audit {
    pub(super) is_required: bool,
}

impl FromStr for Audit {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "log" => Ok(Self { is_required: false }),
            "must" => Ok(Self { is_required: true }),
            _ => Err("unknown mode: use log or must"),
        }
    }
}

/// The parsed value of `worker-key`: whether the shared worker credential is refused.
pub(super) struct SharedKey {
    pub(super) is_refused: bool,
}

impl FromStr for SharedKey {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "accept" => Ok(Self { is_refused: false }),
            "refuse" => Ok(Self { is_refused: true }),
            _ => Err("unknown policy: use accept or refuse"),
        }
    }
}

/// A role that an agent can have: control node or worker.
pub(super) struct AgentRole(pub(super) Role);

impl FromStr for AgentRole {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "control" => Ok(Self(Role::Control)),
            "worker" => Ok(Self(Role::Worker)),
            _ => Err("unknown role: use control or worker"),
        }
    }
}

/// The largest `autoclean` time that the membership protocol accepts.
const AUTOCLEAN_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The time after which the cluster removes a control node that is down.
#[derive(Default)]
pub(super) struct Autoclean(pub(super) Duration);

impl FromStr for Autoclean {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let TimeSpan(time) = text.parse().map_err(|error: TimeSpanError| error.to_string())?;
        let range = Duration::from_millis(1)..=AUTOCLEAN_MAX;
        if range.contains(&time) {
            Ok(Self(time))
        } else {
            Err("use a duration above zero and of at most a year".to_owned())
        }
    }
}

/// The address of a discovery strategy that this build supports.
pub(super) struct Strategy(pub(super) StrategyAddress);

impl FromStr for Strategy {
    type Err = phalanx::StrategyError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let address: StrategyAddress = text.parse()?;
        // Build the strategy once to validate it. This does no I/O.
        address.clone().strategy()?;
        Ok(Self(address))
    }
}

/// An address that is advertised to other nodes.
pub(super) struct Advertised(pub(super) Address);

impl FromStr for Advertised {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let address: Address = text.parse().map_err(|error| format!("{error}"))?;
        match address.host().to_string().contains('_') {
            // Nodes of every version must be able to parse the address.
            true => {
                Err("older nodes reject host names that contain an underscore: use another name, or an IP \
                 address"
                    .to_owned())
            }
            false => Ok(Self(address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn underscore_is_allowed_in_discovery_but_not_in_advertised_addresses() {
        assert!("phalanx://stack_control:7000".parse::<Strategy>().is_ok());
        assert!("control-1:7000".parse::<Advertised>().is_ok());
        assert!("stack_control:7000".parse::<Advertised>().err().unwrap().contains("underscore"));
    }

    #[test]
    fn autoclean_must_be_within_bounds() {
        assert_eq!("1D".parse::<Autoclean>().unwrap().0.as_secs(), 86_400);
        for (wrong, expected) in
            [("0s", "above zero"), ("2 years", "at most a year"), ("5M", "5m for minutes")]
        {
            assert!(wrong.parse::<Autoclean>().err().unwrap().contains(expected), "{wrong}");
        }
    }
}
