//! The checks that matter only with a control node of an earlier release.

use phalanx_batch::internal::Spec;
use phalanx_batch::{BatchErrorKind, Batches};

use crate::staging::warnings::WarningSink;
use crate::text::plural;

/// Warns if the control node is too old for trees, so that only the list of regular files reaches it.
pub(crate) async fn warn_of_lost_links(batches: &Batches, spec: &Spec, warnings: &WarningSink) {
    if spec.fields.has_critical() {
        return;
    }

    let links = spec.uploads().map_or(0, |uploads| uploads.links);
    if links > 0
        && let Some(spec) = spec.without_upload_list()
        && let Err(error) = batches.check(spec).await
        && error.kind() == BatchErrorKind::Unsupported
    {
        let links = plural(links, "symbolic link");
        warnings.report(&format!(
            "a control node is too old for links, and skips {links} of the uploads: upgrade it"
        ));
    }
}
