//! Builds the strategy that an address selects, if it is compiled in.

#[allow(unused_imports, reason = "unused in a build without any strategy")]
use crate::StrategyKind;
use crate::{DynDiscover, StrategyAddress, StrategyError};

impl StrategyAddress {
    /// Builds the strategy that this address describes, without doing any I/O.
    ///
    /// # Errors
    /// Returns [`StrategyError`] if the address is invalid or this build does not include the
    /// strategy.
    pub fn strategy(mut self) -> Result<DynDiscover, StrategyError> {
        let strategy = self.build()?;
        self.finish()?;
        Ok(strategy)
    }

    fn build(&mut self) -> Result<DynDiscover, StrategyError> {
        match self.kind() {
            #[cfg(feature = "dns")]
            StrategyKind::Auto
            | StrategyKind::Dns
            | StrategyKind::Srv
            | StrategyKind::Naptr
            | StrategyKind::KubernetesDns => crate::dns::from_address(self),
            #[cfg(all(feature = "multicast", target_os = "linux"))]
            StrategyKind::Multicast => crate::multicast::from_address(self),
            #[cfg(all(feature = "registry", unix))]
            StrategyKind::Registry => crate::registry::from_address(self),
            #[cfg(all(feature = "file", unix))]
            StrategyKind::File => crate::file::from_address(self),
            #[cfg(feature = "kubernetes")]
            StrategyKind::Kubernetes => crate::kubernetes::from_address(self),
            #[cfg(feature = "etcd")]
            StrategyKind::Etcd => crate::etcd::from_address(self),
            #[allow(unreachable_patterns, reason = "unreachable when every feature is enabled")]
            kind => Err(StrategyError::NotBuilt { text: self.text().to_owned(), kind }),
        }
    }
}
