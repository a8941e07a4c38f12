//! The one rule that decides which conditions of a destination are warnings, and so fail a strict batch.

use crate::model::Spec;
use crate::model::in_place::{DirectoryReport, OtherFiles};
use crate::model::options::{Strict, TrackedOutput};

/// The settings of a run that decide how serious a [`Finding`] is.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rules {
    /// Whether a warning fails the run.
    pub is_strict: bool,
    /// Whether the destination is meant to hold only the batch's results, as under an edition.
    pub is_tracked: bool,
    /// Whether the run uses the result cache. Such a run is meant to be repeated, so replacing files is expected.
    pub is_cached: bool,
    /// Whether replacing a different file is never a warning. That holds for Rust's `save_files`, and for the state of an
    /// in-place batch, both of which were released so.
    pub allows_replacing: bool,
}

impl Rules {
    /// Returns the rules that a batch, or the steps of a pipeline, ask for.
    pub fn of<'a>(specs: impl IntoIterator<Item = &'a Spec>) -> Self {
        let mut rules = Self::default();
        for spec in specs {
            rules.is_strict |= spec.has::<Strict>();
            rules.is_tracked |= spec.has::<TrackedOutput>();
            rules.is_cached |= spec.is_cached();
        }
        rules
    }

    /// Returns whether a file that is not a result fails the run.
    pub(crate) fn forbids_other_files(self) -> bool {
        self.is_strict && self.is_tracked
    }
}

/// A condition of a destination that the user should know about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The condition.
    pub kind: FindingKind,
    /// Whether the condition fails a strict run. Otherwise it is only a note.
    pub is_warning: bool,
}

/// The conditions of a destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FindingKind {
    /// Results have replaced this many files that are not known to be unchanged results of an earlier run.
    Replaced(u64),
    /// Results were deleted or changed after this run had saved them.
    Changed(OtherFiles),
    /// The destination has files that are not results of this run.
    Others(OtherFiles),
}

impl DirectoryReport {
    /// Returns what a front end must report about the destination.
    #[must_use]
    pub fn verdict(&self, rules: Rules) -> Vec<Finding> {
        let mut findings = Vec::new();

        let replaced = self.totals.replaced.saturating_sub(self.totals.superseded);
        if replaced > 0 {
            let is_expected = rules.allows_replacing || (rules.is_cached && !rules.is_tracked);
            findings.push(Finding { kind: FindingKind::Replaced(replaced), is_warning: !is_expected });
        }

        if let Some(changed) = &self.changed
            && rules.is_strict
        {
            findings.push(Finding { kind: FindingKind::Changed(changed.clone()), is_warning: true });
        }

        if let Some(others) = &self.others {
            let is_warning =
                rules.forbids_other_files() && !phalanx_base::planted!("strict-accepts-other-files");
            findings.push(Finding { kind: FindingKind::Others(others.clone()), is_warning });
        }
        findings
    }

    /// Returns the first condition that fails the run.
    #[must_use]
    pub fn failure(&self, rules: Rules) -> Option<FindingKind> {
        let finding =
            self.verdict(rules).into_iter().find(|finding| rules.is_strict && finding.is_warning)?;
        Some(finding.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::in_place::SavedTotals;

    #[test]
    fn table_of_endings() {
        let files = Some(OtherFiles { count: 1, example: "a".into() });
        let replaced = |superseded| DirectoryReport {
            totals: SavedTotals { replaced: 1, superseded, ..SavedTotals::default() },
            ..DirectoryReport::default()
        };
        let reports = [
            replaced(1),
            replaced(0),
            DirectoryReport { changed: files.clone(), ..DirectoryReport::default() },
            DirectoryReport { others: files, ..DirectoryReport::default() },
        ];

        // The columns are a superseded, a replaced, a changed and another file. Each fails the run (F), gives a warning (W)
        // or a note (N), or is not reported.
        for (settings, expected) in [
            ("", "-W-N"),
            ("cached", "-N-N"),
            ("cached tracked", "-W-N"),
            ("strict", "-FFN"),
            ("strict cached", "-NFN"),
            ("strict tracked", "-FFF"),
            ("strict tracked replacing", "-NFF"),
        ] {
            let rules = Rules {
                is_strict: settings.contains("strict"),
                is_tracked: settings.contains("tracked"),
                is_cached: settings.contains("cached"),
                allows_replacing: settings.contains("replacing"),
            };
            let letter = |report: &DirectoryReport| match report.verdict(rules).first() {
                _ if report.failure(rules).is_some() => 'F',
                Some(finding) if finding.is_warning => 'W',
                Some(_) => 'N',
                None => '-',
            };
            assert_eq!(String::from_iter(reports.iter().map(letter)), expected, "{settings}");
        }
    }
}
