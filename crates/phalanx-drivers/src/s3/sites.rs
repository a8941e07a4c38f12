//! The endpoints that a worker allows, and the regions in which it has found buckets.

use std::sync::{Mutex, MutexGuard, PoisonError};

use phalanx_base::sorted::SortedMap;

/// The number of buckets whose regions are remembered.
const REGIONS_MAX: usize = 1_024;

/// Where the requests for a bucket go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Site {
    /// The normalized URL, without a trailing slash.
    pub(super) endpoint: String,
    pub(super) region: String,
}

impl Site {
    /// Returns the site of Amazon S3 in a region.
    pub(super) fn amazon(region: &str) -> Self {
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        Self { endpoint: format!("https://s3.{region}.amazonaws.com{suffix}"), region: region.to_owned() }
    }

    /// Returns the site of the same provider in another region. Only Amazon's endpoints are known by region.
    fn in_region(&self, region: &str) -> Self {
        if *self == Self::amazon(&self.region) {
            Self::amazon(region)
        } else {
            Self { endpoint: self.endpoint.clone(), region: region.to_owned() }
        }
    }
}

/// Returns whether `text` can be the name of a region, and so a part of a host name.
pub(super) fn is_region(text: &str) -> bool {
    (1..64).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

pub(super) struct Sites {
    /// The normalized URLs, or `None` if every endpoint is allowed.
    allowed: Option<Vec<String>>,
    /// The region that a server has named for a bucket, by the bucket's URL at the configured endpoint.
    regions: Mutex<SortedMap<String, String>>,
}

impl Sites {
    pub(super) fn new(allowed: Option<Vec<String>>) -> Self {
        Self { allowed, regions: Mutex::default() }
    }

    fn regions(&self) -> MutexGuard<'_, SortedMap<String, String>> {
        self.regions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the site of the bucket at `location`, or why the worker may not contact it.
    pub(super) fn find(&self, configured: &Site, location: &str) -> Result<Site, String> {
        let site = self
            .regions()
            .get(location)
            .map_or_else(|| configured.clone(), |region| configured.in_region(region));
        if self.allowed.as_ref().is_some_and(|allowed| !allowed.contains(&site.endpoint)) {
            return Err(format!(
                "the worker does not allow the endpoint {}: add it to drivers.s3.endpoints in the worker's configuration, \
                 and restart the worker",
                site.endpoint
            ));
        }
        Ok(site)
    }

    /// Remembers the region of the bucket at `location`.
    pub(super) fn note_region(&self, location: &str, region: &str) {
        let mut regions = self.regions();
        if regions.len() == REGIONS_MAX {
            regions.clear();
        }
        regions.insert(location.to_owned(), region.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_has_its_region_and_needs_an_allowed_endpoint() {
        let [ohio, paris] = ["us-east-2", "eu-west-3"].map(Site::amazon);
        let sites = Sites::new(Some(vec![ohio.endpoint.clone(), paris.endpoint.clone()]));
        sites.note_region("results", "eu-west-3");
        sites.note_region("far", "sa-east-1");

        assert_eq!(sites.find(&ohio, "inputs"), Ok(ohio.clone()));
        assert_eq!(sites.find(&ohio, "results"), Ok(paris));
        assert!(sites.find(&ohio, "far").unwrap_err().contains("https://s3.sa-east-1.amazonaws.com"));
        assert_eq!(Site::amazon("cn-north-1").endpoint, "https://s3.cn-north-1.amazonaws.com.cn");
    }
}
