//! `phalanx doctor`: diagnoses problems in a cluster and suggests fixes.

use clap::Args;
use phalanx_operator::Facts;
use phalanx_operator::api::cluster::{FindingView, gather};
use phalanx_operator::api::notifications::TestNotifications;

use crate::compat::remote_failure;
use crate::exit::{Exit, Failure};
use crate::output::{FormatArguments, escape, print};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "Exits with 1 if there is a current problem. Example: phalanx doctor -o json")]
pub(crate) struct Arguments {
    /// Send a test notice instead, and show the errors of the notification program
    #[arg(long)]
    notify: bool,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        if self.notify {
            return self.test_notifications().await;
        }

        // The rules of this version diagnose the cluster, even if its nodes are older.
        let facts = gather(&self.target.local().context().await?).await?;
        let findings = FindingView::all(&facts);
        self.format.print(&findings, |findings| print(&text(findings, &facts)))?;
        let is_dev =
            facts.status.as_ref().is_some_and(|status| status.cluster == crate::dev_sockets::CLUSTER);
        if facts.should_be_strict() && !is_dev {
            errln!("note: {}", super::state::STRICT_ADVICE);
        }
        if let Some(advice) = facts.sharing_advice() {
            errln!("note: {advice}");
        }
        match findings.iter().filter(|finding| !finding.past).count() {
            0 => Ok(()),
            1 => Err(Failure::new(Exit::Failed, "found 1 problem")),
            count => Err(Failure::new(Exit::Failed, format!("found {count} problems"))),
        }
    }

    async fn test_notifications(self) -> Result<(), Failure> {
        let test = self.target.invoke(TestNotifications {}).await?;
        if let Some(error) = &test.error {
            return Err(remote_failure(&format!("{} cannot deliver the test notice", test.node), error));
        }
        self.format.print(&test, |test| {
            print(&escape::lines([format!("{} has delivered a test notice", test.node)]))
        })
    }
}

fn text(findings: &[FindingView], facts: &Facts) -> String {
    if findings.is_empty() {
        return format!(
            "No problems found: checked {} and {}.\n",
            crate::output::plural(facts.metrics.len(), "node"),
            crate::output::plural(facts.jobs.len(), "job")
        );
    }
    let paragraph = |finding: &FindingView| {
        let past = if finding.past { " (occurred since these nodes started; may be resolved)" } else { "" };
        format!("{}{past}\n  {}\n  {}\n", finding.finding, finding.text, finding.remedy)
    };
    findings.iter().map(paragraph).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use phalanx_operator::Part;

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
        let findings = FindingView::all(&facts);
        let views = serde_json::json!(findings);
        insta::assert_snapshot!(format!("{}\n{views:#}", text(&findings, &facts)));
        assert_eq!(text(&[], &Facts::default()), "No problems found: checked 0 nodes and 0 jobs.\n");
    }
}
