//! `phalanx task explain`: shows which worker would run a task, and why the others would not.

use clap::Args;
use phalanx_operator::forms::{Waits, Workers, class_of, explanation as form, ordered, place, reasons};
use phalanx_placement::{Class, Explanation};

use super::super::placement::PlacementArguments;
use super::locality::Locality;
use crate::exit::{Exit, Failure};
use crate::output::{Format, FormatArguments, Table, escape, print, print_json, print_table};
use crate::target::Target;

#[derive(Debug, Args)]
#[command(after_help = "Example: phalanx task explain --where 'gpu && zone=a' --prefer 'rack=7:50'")]
pub(crate) struct Explain {
    /// Job class that the worker must support
    #[arg(long, value_name = "NAME/VERSION", default_value = "process/1", value_parser = class_of)]
    class: Class,
    #[command(flatten)]
    placement: PlacementArguments,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: FormatArguments,
}

impl Explain {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (mut client, calls) = self.target.client_and_calls().await?;
        let mut workers = Workers::new(client.nodes().await?);
        if let Some(object) = self.placement.object() {
            match Locality::locate(&calls, object).await {
                Ok(near) => workers = near.label(workers),
                // Report the error and continue: every worker is then shown as lacking the object.
                Err(error) => errln!("phalanx: {error}"),
            }
        }
        let class = format!("{}/{}", self.class.name, self.class.version);
        let jobs = client.jobs().await?;
        let waits = reasons(&mut client, jobs.iter().filter(|job| job.class == class)).await?;
        let requirements = self.placement.requirements(Some(self.class))?;
        let preferences = self.placement.preferences()?;
        let explanation = workers.explain(&requirements, &preferences);
        match self.format.output {
            Format::Json => print_json(&form(&explanation, &waits))?,
            Format::Table => {
                print_table(&table(&explanation))?;
                print(&waiting(&waits))?;
            }
        }
        for node in workers.silent() {
            errln!("phalanx: {node} did not respond, so its workers are not listed");
        }
        match explanation.decision {
            Ok(_) => Ok(()),
            Err(never) => Err(Failure::new(Exit::NotFound, format!("no worker matches: {never}"))),
        }
    }
}

fn table(explanation: &Explanation<'_>) -> Table {
    let mut table =
        Table::new(&["RANK", "NODE", "VERDICT"]).key_columns(&["NODE"]).reason_columns(&["VERDICT"]);
    for (node, verdict) in ordered(explanation) {
        let place = place(explanation, node).map(|place| place.to_string()).unwrap_or_default();
        table.row([place, node.to_string(), verdict.to_string()]);
    }
    table
}

/// Formats the jobs of this job class that are waiting or have failed, each with its reason. Whatever blocks
/// a waiting job would also block a new task.
fn waiting(waits: &Waits) -> String {
    escape::lines(waits.iter().map(|(job, reason)| format!("job {job}: {reason}")))
}

#[cfg(test)]
mod tests {
    use phalanx::{NodeStatus, Preferences, Requirements};

    use super::*;
    use crate::output::samples;

    #[test]
    fn every_worker_is_listed_with_its_verdict() {
        let mut nodes = samples::nodes();
        nodes.nodes[1].status = NodeStatus::Ready;
        nodes.nodes[0].labels = "spot".parse().unwrap();
        let workers = Workers::new(nodes);
        let requirements = Requirements {
            class: Some(class_of("double/1").unwrap()),
            selector: "group=a && !spot".parse().unwrap(),
            ..Requirements::default()
        };
        let preferences = Preferences::default();
        let explanation = workers.explain(&requirements, &preferences);
        let waits =
            Waits::from([("shop/web".parse().unwrap(), "1 worker is full (64 of 64 tasks)".to_owned())]);
        let text = table(&explanation).render(false) + &waiting(&waits);
        insta::assert_snapshot!(format!("{text}\n{:#}", form(&explanation, &waits)));
        insta::assert_snapshot!(table(&explanation).at_widths());
        let requirements = Requirements { tasks_max: Some(1), ..requirements };
        let failure = workers.ranked(&requirements, &preferences).unwrap_err().to_string();
        assert!(failure.contains("task explain"), "{failure}");
    }
}
