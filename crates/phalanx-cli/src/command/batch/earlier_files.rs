//! Reports what has happened to the files that an output directory already had.

use std::path::Path;

use phalanx_batch::internal::{DirectoryReport, Finding, FindingKind, Rules, replaced_path};
use phalanx_commands::staging::directory::{Directory, SavedTotals, describe_finding};

use super::views::quote;
use crate::output::plural;

fn shown(path: &Path) -> String {
    let current = std::env::current_dir().unwrap_or_default();
    quote(path.strip_prefix(current).unwrap_or(path).as_os_str().as_encoded_bytes())
}

/// Reports the files that an earlier edition had kept in the directory at `path`, and that are now in its side directory.
pub(super) fn report_conversion(directory: &Directory, path: &Path) {
    if directory.converted_files() > 0 {
        let kept = shown(&replaced_path(path, directory.side_directory()));
        errln!("moved {} that earlier runs had kept to {kept}", plural(directory.converted_files(), "file"));
    }
}

/// Prints the notes about the directory at `path`, and returns the warnings for the caller to handle.
pub(super) fn report(
    contents: &DirectoryReport,
    path: &Path,
    side_directory: Option<&Path>,
    rules: Rules,
) -> Vec<String> {
    let SavedTotals { replaced, superseded, obsolete, .. } = contents.totals;
    let kept = match side_directory {
        Some(_) => shown(&replaced_path(path, side_directory)),
        None => quote(replaced_path(path, None).as_os_str().as_encoded_bytes()),
    };

    if side_directory.is_some() {
        if superseded > 0 {
            errln!("replaced {}", plural(superseded, "earlier result"));
        }
        if obsolete > 0 {
            errln!("moved {} that this run does not have to {kept}", plural(obsolete, "earlier result"));
        }
    } else if replaced + obsolete > 0 {
        if superseded + obsolete > 0 {
            errln!("moved {} to {kept}", plural(superseded + obsolete, "earlier result"));
        }
        errln!(
            "phalanx: note: recursive patterns such as **/* also find the old files in {kept}; `phalanx run` avoids that"
        );
    }

    let describe = |kind: &FindingKind| match kind {
        FindingKind::Replaced(_) => format!("{}, now in {kept}", describe_finding(kind)),
        _ => describe_finding(kind),
    };
    report_findings(contents.verdict(rules), describe, |kind| advice(kind, rules))
}

/// Reports where a download has kept the earlier results that it has replaced, if that is a side directory.
pub(super) fn report_kept_results(directory: &Directory, path: &Path) {
    if directory.side_directory().is_some() && directory.totals.get().superseded > 0 {
        errln!("the replaced results are in {}", shown(&replaced_path(path, directory.side_directory())));
    }
}

/// Like [`report`], for a bucket, which does not keep the objects that results replace.
pub(super) fn report_bucket(contents: &DirectoryReport, rules: Rules) -> Vec<String> {
    if contents.totals.replaced > 0 {
        errln!("the results replaced {}", plural(contents.totals.replaced, "different object"));
    }

    let describe = |kind: &FindingKind| match kind {
        FindingKind::Replaced(count) => {
            format!("{count} of the replaced objects had not been saved by a batch, or had changed since")
        }
        _ => describe_finding(kind),
    };
    let advice = |kind: &FindingKind| match kind {
        FindingKind::Replaced(_) => "--strict protects such objects, and a bucket with versioning keeps them",
        _ => advice(kind, rules),
    };
    report_findings(contents.verdict(rules), describe, advice)
}

fn report_findings(
    findings: Vec<Finding>,
    describe: impl Fn(&FindingKind) -> String,
    advice: impl Fn(&FindingKind) -> &'static str,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for Finding { kind, is_warning } in findings {
        if is_warning {
            warnings.push(format!("{}: {}", describe(&kind), advice(&kind)));
        } else {
            errln!("{}", describe(&kind));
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
