//! The methods of [`Control`] that return the handles of data sets and jobs.

use phalanx_data::{DataNameError, DataSet, SetName};

use super::Control;
use crate::data::DataSets;
use crate::jobs::Jobs;

impl Control {
    /// Returns a handle to the objects of a set, without checking that the set exists.
    ///
    /// # Errors
    /// Returns [`DataNameError`] if `set` is not a valid set name.
    pub fn data(&self, set: &str) -> Result<DataSet, DataNameError> {
        Ok(self.node.service::<DataSets>().set(&SetName::new(set)?))
    }

    /// Returns a handle for listing, creating and changing the cluster's data sets.
    #[must_use]
    pub fn data_sets(&self) -> DataSets {
        self.node.service::<DataSets>().clone()
    }

    /// Returns a handle to the cluster's jobs, which keep a declared number of tasks running.
    #[must_use]
    pub fn jobs(&self) -> Jobs {
        self.node.service::<Jobs>().clone()
    }

    /// Returns a handle to the healthy endpoints of the jobs that have named ports.
    #[must_use]
    pub fn services(&self) -> phalanx_orchestrator::Services {
        self.node.service::<phalanx_orchestrator::Services>().clone()
    }
}
