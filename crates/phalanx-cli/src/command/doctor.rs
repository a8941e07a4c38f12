//! `phalanx doctor`: diagnoses problems in a cluster and suggests fixes.

use clap::Args;
use phalanx_operator::forms::{finding as form, gather};
use phalanx_operator::{Facts, Finding, examine};

use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, print, print_json};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "Exits with 1 if there is a current problem. Example: phalanx doctor -o json")]
pub(crate) struct Arguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let facts = gather(self.target.connect().await?).await?;
        let findings = examine(&facts);
        match self.format.output {
            Format::Json => print_json(&findings.iter().map(form).collect())?,
            Format::Table => print(&text(&findings, &facts))?,
        }
        match findings.iter().filter(|finding| !finding.is_past).count() {
            0 => Ok(()),
            1 => Err(Failure::new(Exit::Failed, "found 1 problem")),
            count => Err(Failure::new(Exit::Failed, format!("found {count} problems"))),
        }
    }
}

fn text(findings: &[Finding], facts: &Facts) -> String {
    if findings.is_empty() {
        return format!(
            "No problems found: checked {} and {}.\n",
            crate::output::plural(facts.metrics.len(), "node"),
            crate::output::plural(facts.jobs.len(), "job")
        );
    }
    let paragraph = |finding: &Finding| {
        let past =
            if finding.is_past { " (occurred since these nodes started; may be resolved)" } else { "" };
        format!("{}{past}\n  {}\n  {}\n", finding.code, finding.words, finding.remedy)
    };
    findings.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use phalanx_operator::Part;
    use serde_json::Value;

    use super::*;
    use crate::output::samples::control_status;

    #[test]
    fn findings_are_shown_with_their_remedies() {
        let mut facts = Facts::default();
        let mut status = control_status();
        if let Part::Control(control) = &mut status.part {
            control.majority = false;
        }
        facts.status = Some(status);
        let findings = examine(&facts);
        let views: Value = findings.iter().map(form).collect();
        insta::assert_snapshot!(format!("{}\n{views:#}", text(&findings, &facts)));
        assert_eq!(text(&[], &Facts::default()), "No problems found: checked 0 nodes and 0 jobs.\n");
    }
}
