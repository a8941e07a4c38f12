//! Reports what has happened to the files that an output directory already had.

use std::path::Path;

use phalanx_batch::internal::{DirectoryReport, Finding, FindingKind, Rules};
use phalanx_commands::staging::directory::{REPLACED, SavedTotals, describe_finding};

use super::views::quote;
use crate::output::plural;

/// Prints the notes about the directory at `path`, and returns the warnings for the caller to handle.
pub(super) fn report(contents: &DirectoryReport, path: &Path, rules: Rules) -> Vec<String> {
    let SavedTotals { superseded, obsolete, .. } = contents.totals;
    let kept = quote(path.join(REPLACED).as_os_str().as_encoded_bytes());
    if superseded + obsolete > 0 {
        errln!("moved {} to {kept}", plural(superseded + obsolete, "earlier result"));
    }

    let mut warnings = Vec::new();
    for Finding { kind, is_warning } in contents.verdict(rules) {
        let mut text = describe_finding(&kind);
        if let FindingKind::Replaced(_) = kind {
            text += &format!(", now in {kept}");
        }

        if is_warning {
            warnings.push(format!("{text}: {}", advice(&kind, rules)));
        } else {
            errln!("{text}");
        }
    }
    warnings
}

fn advice(kind: &FindingKind, rules: Rules) -> &'static str {
    match kind {
        FindingKind::Replaced(_) if rules.is_tracked => {
            "if you had created or edited a replaced file, recover it from that directory"
        }
        FindingKind::Replaced(_) => {
            "use a new directory for each run, or name results after their items, as in {outdir}/{}"
        }
        FindingKind::Changed(_) => "run the command again, and leave the directory alone until it ends",
        FindingKind::Others(_) => "remove them, or use another directory",
    }
}
