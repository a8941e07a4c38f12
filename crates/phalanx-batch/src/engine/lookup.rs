//! Reads what the keys of some items depend on, and looks the items up in the result cache.

use std::ops::Range;

use phalanx_jobs::items::BatchId;

use super::scheduler::Lookup;
use crate::catalog::Catalog;
use crate::model::Items;
use crate::model::entry::Header;
use crate::model::error::BatchError;
use crate::reuse::{Found, Occurrences};
use crate::store::Files;

/// Looks up those of the requested items that are in one page. `secrets` is the fingerprint of the batch's secrets.
pub(super) async fn look_up(
    catalog: &Catalog,
    files: &Files,
    id: BatchId,
    Lookup { header, indexes, recipe, .. }: &mut Lookup,
    secrets: Option<Vec<u8>>,
) -> Result<Vec<Found>, BatchError> {
    let (first, page) = catalog.items(id, indexes[0]).await?;
    let items = Vec::from_iter(indexes.iter().map_while(|index| Some((*index, page.get(index - first)?))));
    let cache = files.result_cache(id, &catalog.get(id)?.entry);

    if recipe.is_none()
        && let Some(mut new) = cache.recipe(&header.spec, secrets).await
        && let Ok(side_effects) = catalog.side_effects(&header.spec).await
    {
        if let Some(digest) = side_effects {
            new.add_side_effects(digest);
        }
        *recipe = Some(new);
    }

    // If an earlier page is unreadable, the items stay uncounted, and are keyed by their positions.
    if let Some(recipe) = recipe {
        let wanted = indexes[0]..indexes[items.len() - 1] + 1;
        let _ = count(catalog, (id, header), &mut recipe.occurrences, (first, &page), wanted).await;
    }
    Ok(cache.look_up(&header.spec, recipe.as_ref(), items).await)
}

/// Counts all items up to the `wanted` ones, which are in `page`.
async fn count(
    catalog: &Catalog,
    (id, header): (BatchId, &Header),
    occurrences: &mut Occurrences,
    (first, page): (u64, &Items),
    wanted: Range<u64>,
) -> Result<(), BatchError> {
    let is_one_range =
        matches!(page, Items::Range { count, .. } if *count == header.items && !header.is_open);
    occurrences.skip_to(if is_one_range { header.items } else { header.expired.items });

    while let Some(index) = occurrences.next_below(first) {
        let (start, earlier) = catalog.items(id, index).await?;
        occurrences.count(start, &earlier, &wanted);
    }
    occurrences.count(first, page, &wanted);
    Ok(())
}
