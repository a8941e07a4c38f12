//! Pagination of the workers that a node hosts, and of their changes.

use phalanx_base::NodeId;
use phalanx_base::sorted::SharedSort;
use serde::Serialize;

use crate::control::ShardCore;
use crate::wire::{HostedWorker, PAGE_BYTES_MAX};

/// One page of the workers that one shard of the control node manages, starting after a given name.
#[derive(Debug, Default)]
pub(super) struct ShardPage {
    workers: Vec<HostedWorker>,
    /// The total encoded size of the entries in `workers`, in bytes.
    bytes: usize,
    /// Whether the shard has more workers after this page.
    more: bool,
}

impl ShardPage {
    pub(super) fn read(core: &ShardCore, after: Option<&NodeId>) -> Self {
        let mut hosted = core.hosted_after(after);
        let mut page = Self::default();
        while page.bytes < PAGE_BYTES_MAX
            && let Some(worker) = hosted.next()
        {
            page.push(worker);
        }
        page.more = hosted.next().is_some();
        page
    }

    fn push(&mut self, worker: HostedWorker) {
        self.bytes += encoded_bytes(&worker);
        self.workers.push(worker);
    }
}

/// The changes of one shard's workers after a version of its log.
#[derive(Debug)]
pub(super) struct ShardChanges {
    pub(super) version: u64,
    /// Each changed worker, with its details if the shard hosts it. `None` if the log does not cover the cursor.
    pub(super) workers: Option<Vec<(NodeId, Option<HostedWorker>)>>,
}

impl ShardChanges {
    pub(super) fn read(core: &ShardCore, since: Option<u64>) -> Self {
        let changed = since.and_then(|version| core.changes().since(version));
        let workers = changed.map(|changed| changed.map(|one| (one.clone(), core.hosted(one))).collect());
        Self { version: core.changes().version(), workers }
    }
}

/// Merges the shards' changes into the changed workers that are hosted and those that are not. Returns `None` if a
/// shard's log does not cover the cursor, or if the changes do not fit on one page.
pub(super) fn join_changes(shards: Vec<ShardChanges>) -> Option<(Vec<HostedWorker>, Vec<NodeId>)> {
    let mut hosted = Vec::new();
    let mut gone = Vec::new();
    for shard in shards {
        for (name, worker) in shard.workers? {
            match worker {
                Some(worker) => hosted.push(worker),
                None => gone.push(name),
            }
        }
    }
    let changes = (hosted, gone);
    (encoded_bytes(&changes) <= PAGE_BYTES_MAX).then_some(changes)
}

/// Returns the encoded size of `value` in bytes, without allocating.
pub(super) fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or_default()
}

/// Merges the shards' pages into one, and returns whether more workers follow. If a shard has more workers
/// than its page holds, the result ends no later than that page's last name, so that no worker is skipped.
/// The result is also cut at the page size limit.
pub(super) fn join_pages(pages: Vec<ShardPage>) -> (Vec<HostedWorker>, bool) {
    // A shard with more pages may have workers after its last one, so the joined page must end there.
    let known_to =
        |page: &ShardPage| if page.more { Some(page.workers.last()?.worker.clone()) } else { None };
    let end = pages.iter().filter_map(known_to).min();
    let all_bytes: usize = pages.iter().map(|page| page.bytes).sum();
    let mut more = end.is_some();

    let mut joined: Vec<HostedWorker> = pages.into_iter().flat_map(|page| page.workers).collect();
    // Each page is already sorted, so the stable sort merely merges them.
    joined.shared_sort_by(|a, b| a.worker.cmp(&b.worker));
    if let Some(end) = end {
        joined.retain(|hosted| hosted.worker <= end);
    }

    if all_bytes > PAGE_BYTES_MAX {
        let mut bytes = 0;
        let fits = joined.iter().take_while(|hosted| {
            let before = bytes;
            bytes += encoded_bytes(hosted);
            before < PAGE_BYTES_MAX
        });
        let fits = fits.count();
        more |= fits < joined.len();
        joined.truncate(fits);
    }

    (joined, more)
}

#[cfg(test)]
mod tests {
    use phalanx_base::{Fence, Generation, Labels, NodeStatus, Usage};

    use super::*;
    use crate::wire::ClassId;

    fn hosted(name: &str) -> HostedWorker {
        HostedWorker {
            worker: NodeId::new(name).unwrap(),
            generation: Generation::from_u64(1),
            fence: Fence(1),
            status: NodeStatus::Ready,
            tasks: 0,
            labels: Labels::default(),
            classes: Vec::new(),
            usage: Usage::default(),
        }
    }

    fn names(page: &[HostedWorker]) -> Vec<&str> {
        page.iter().map(|hosted| hosted.worker.as_str()).collect()
    }

    fn page(workers: impl IntoIterator<Item = HostedWorker>, more: bool) -> ShardPage {
        let mut page = ShardPage { more, ..ShardPage::default() };
        workers.into_iter().for_each(|worker| page.push(worker));
        page
    }

    #[test]
    fn joined_page_ends_at_first_incomplete_shard() {
        let first = page([hosted("a"), hosted("c")], true);
        let (joined, more) = join_pages(vec![first, page([hosted("b"), hosted("d")], false)]);
        assert_eq!((names(&joined), more), (vec!["a", "b", "c"], true));
        let (joined, more) = join_pages(vec![page([hosted("d")], false), ShardPage::default()]);
        assert_eq!((names(&joined), more), (vec!["d"], false));
    }

    #[test]
    fn changes_are_complete_or_absent() {
        let shard = |workers| ShardChanges { version: 1, workers };
        let name = hosted("a").worker;
        let known = |count| shard(Some(vec![(name.clone(), Some(hosted("a"))); count]));
        let joined = join_changes(vec![known(1), shard(Some(vec![(name.clone(), None)]))]);
        assert_eq!(joined, Some((vec![hosted("a")], vec![name.clone()])));
        assert_eq!(join_changes(vec![known(1), shard(None)]), None);
        assert_eq!(join_changes(vec![known(PAGE_BYTES_MAX / encoded_bytes(&hosted("a")) + 1)]), None);
    }

    #[test]
    fn workers_beyond_size_limit_move_to_next_page() {
        let large = |name: &str| {
            let class = |number: usize| ClassId { name: format!("{number:04000}").into(), version: 1 };
            HostedWorker { classes: (0..60).map(class).collect(), ..hosted(name) }
        };
        let bytes = postcard::to_vec(&large("a")).unwrap().len();
        assert_eq!(encoded_bytes(&large("a")), bytes);
        let pages = || vec![page([large("a"), large("c")], false), page([large("b"), large("d")], false)];
        let (joined, more) = join_pages(pages());
        assert_eq!((names(&joined), more), (vec!["a", "b", "c"], true));
    }
}
