//! Fetches paginated lists from the Kubernetes API, within size limits.

use std::time::Duration;

use phalanx_base::sorted::{SharedSort, SortedMap};
use tokio::time::timeout;
use tracing::warn;

use super::Kubernetes;
use super::api::Api;
use super::endpoint::Endpoint;
use super::error::ApiError;
use super::objects::Page;
use crate::{Attempt, Candidates, DiscoverContext};

/// The number of objects per page. With 100 endpoints per slice or 10 KB per Pod, a page is less than 1 MB.
const PAGE_ITEMS: &str = "50";

/// The maximum size of a page, enough for five objects of Kubernetes' maximum size.
const PAGE_BYTES_MAX: usize = 8 << 20;

/// The maximum number of Pods or EndpointSlices to keep. Even at this limit, the slices hold far more
/// endpoints than discovery can return as candidates.
const ITEMS_MAX: usize = 1_024;

/// The maximum number of Kubernetes endpoints to keep from a list. This is more than discovery can return as
/// candidates, so that there is room to choose the ready endpoints over the others.
const ENDPOINTS_MAX: usize = 8 * Candidates::LENGTH_MAX;

/// The maximum number of pages per list, which also bounds a server that returns few or no objects per page.
const PAGES_MAX: usize = 64;

/// How many times to restart a list after its continue token has expired.
const RESTARTS_MAX: usize = 2;

/// The time limit for fetching all pages of a list.
const LIST_TIME_MAX: Duration = Duration::from_secs(30);

/// The endpoints of the listed Kubernetes objects, by object name, at one resource version.
#[derive(Debug, Default)]
pub(super) struct Listing {
    items: SortedMap<String, Vec<Endpoint>>,
    pub(super) version: String,
    /// The URL and label selector of the request, for the journal.
    pub(super) name: String,
    pub(super) server: String,
}

/// Lists the objects from the API server, caches them, and returns their candidates.
pub(super) async fn candidates(
    strategy: &Kubernetes,
    context: &DiscoverContext,
) -> Result<Candidates, ApiError> {
    let list = async { Api::open(strategy, context)?.list(context).await };
    strategy.cache.list(list, Listing::candidates).await
}

impl Listing {
    /// Inserts or replaces an object's endpoints. Returns `false` if a size limit caused any to be dropped.
    pub(super) fn put(&mut self, name: String, mut endpoints: Vec<Endpoint>) -> bool {
        self.items.remove(&name);
        let kept: usize = self.items.values().map(Vec::len).sum();
        endpoints.shared_sort_by_key(|endpoint| endpoint.rank);
        let fits = self.items.len() < ITEMS_MAX && kept + endpoints.len() <= ENDPOINTS_MAX;
        endpoints.truncate(ENDPOINTS_MAX - kept);
        if self.items.len() < ITEMS_MAX {
            self.items.insert(name, endpoints);
        }
        fits
    }

    /// Removes an object and its endpoints from the listing.
    pub(super) fn remove(&mut self, name: &str) {
        self.items.remove(name);
    }

    /// Returns all distinct endpoints as candidates, sorted by readiness and then by object name.
    pub(super) fn candidates(&self) -> Candidates {
        let mut endpoints: Vec<_> = self.items.values().flatten().collect();
        endpoints.shared_sort_by_key(|endpoint| endpoint.rank);
        endpoints.into_iter().map(|endpoint| endpoint.candidate.clone()).collect()
    }

    /// Returns one journal line per endpoint, with its object's name.
    pub(super) fn lines(&self) -> Vec<String> {
        lines(self.items.iter().map(|(name, endpoints)| (name, &endpoints[..])))
    }
}

impl Api<'_> {
    /// Fetches all pages of the list within `LIST_TIME_MAX`.
    pub(super) async fn list(&self, context: &DiscoverContext) -> Result<Listing, ApiError> {
        let listing = timeout(LIST_TIME_MAX, self.list_pages(context)).await;
        listing.unwrap_or_else(|_| {
            let reason = format!("the list was still incomplete after {} s", LIST_TIME_MAX.as_secs());
            Err(ApiError::Unreachable { server: self.server.clone(), reason })
        })
    }

    async fn list_pages(&self, context: &DiscoverContext) -> Result<Listing, ApiError> {
        let empty = || Listing { name: self.name(), server: self.server.clone(), ..Listing::default() };
        let mut listing = empty();
        let (mut next, mut restarts): (Option<String>, _) = (None, 0);
        for _ in 0..PAGES_MAX {
            let page = self.page(context, next.as_deref()).await;
            let page = match page {
                Err(ApiError::Gone) if next.is_some() && restarts < RESTARTS_MAX => {
                    restarts += 1;
                    (listing, next) = (empty(), None);
                    continue;
                }
                page => page?,
            };
            if listing.version.is_empty() {
                listing.version = page.version;
            }
            let mut fits = true;
            for item in page.items {
                fits &= listing.put(item.name, item.endpoints);
            }
            next = page.next;
            if next.is_none() || !fits {
                break;
            }
        }
        if next.is_some() {
            self.strategy.too_many.call_once(|| {
                warn!(list = %self.name(), "too many Kubernetes objects match, so some nodes may not be found; narrow the selector");
            });
        }
        Ok(listing)
    }

    /// Fetches one page and records the attempt in the journal.
    async fn page(&self, context: &DiscoverContext, next: Option<&str>) -> Result<Page, ApiError> {
        let page = self.read_page(next).await;
        context.tried(|| Attempt {
            kind: self.strategy.resource.as_str(),
            name: self.name(),
            outcome: match &page {
                Ok(page) => Ok(lines(page.items.iter().map(|item| (&item.name, &item.endpoints[..])))),
                Err(error) => Err(error.to_string()),
            },
        });
        page
    }

    async fn read_page(&self, next: Option<&str>) -> Result<Page, ApiError> {
        let mut query = vec![("limit", PAGE_ITEMS)];
        query.extend(next.map(|next| ("continue", next)));
        let body = self.body(self.get("list", &query).await?, PAGE_BYTES_MAX).await?;
        let page = self.strategy.resource.page(&body, &self.strategy.filter);
        page.map_err(|error| ApiError::InvalidResponse {
            server: self.server.clone(),
            reason: error.to_string(),
        })
    }
}

fn lines<'a>(items: impl Iterator<Item = (&'a String, &'a [Endpoint])>) -> Vec<String> {
    let endpoints =
        items.flat_map(|(name, endpoints)| endpoints.iter().map(move |endpoint| (name, endpoint)));
    endpoints.take(Candidates::LENGTH_MAX).map(|(name, endpoint)| format!("{name} {endpoint}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::endpoint::{EndpointFilter, Rank};

    fn endpoint(last: u16, rank: Rank) -> Endpoint {
        let ip = std::net::Ipv4Addr::from(0x0a00_0000 + u32::from(last));
        EndpointFilter::default()
            .endpoint(ip.into(), 7000, rank)
            .expect("the default filter accepts every endpoint")
    }

    #[test]
    fn candidates_are_sorted_by_rank_and_deduplicated() {
        let mut listing = Listing::default();
        listing.put("b".to_owned(), vec![endpoint(3, Rank::Ready), endpoint(1, Rank::Terminating)]);
        listing.put("a".to_owned(), vec![endpoint(2, Rank::NotReady), endpoint(3, Rank::NotReady)]);
        listing.put("c".to_owned(), vec![endpoint(4, Rank::Ready)]);
        let sockets = |listing: &Listing| -> Vec<String> {
            listing.candidates().iter().map(|found| found.socket.ip().to_string()).collect()
        };
        assert_eq!(sockets(&listing), ["10.0.0.3", "10.0.0.4", "10.0.0.2", "10.0.0.1"]);
        listing.put("b".to_owned(), vec![]);
        listing.remove("c");
        assert_eq!(sockets(&listing), ["10.0.0.2", "10.0.0.3"]);
    }

    #[test]
    fn listing_size_is_capped() {
        let mut listing = Listing::default();
        let many =
            |from: u16| (from..from + 1_000).map(|last| endpoint(last, Rank::Ready)).collect::<Vec<_>>();
        let fitted: Vec<bool> =
            (0..6).map(|at| listing.put(format!("slice-{at}"), many(at * 1_000))).collect();
        assert_eq!(fitted, [true, true, true, true, false, false]);
        assert_eq!(listing.items.values().map(Vec::len).sum::<usize>(), ENDPOINTS_MAX);
        let mut listing = Listing::default();
        assert!((0..ITEMS_MAX).all(|at| listing.put(format!("{at}"), vec![])));
        assert!(!listing.put("more".to_owned(), vec![]));
        assert!(listing.put("7".to_owned(), vec![endpoint(1, Rank::Ready)]));
        assert_eq!(listing.items.len(), ITEMS_MAX);
    }
}
