//! `phalanx task explain`: shows which worker would run a task, and why the others would not.

use clap::Args;
use phalanx_operator::api::tasks::{ExplainPlacement, PlacementExplanation, WaitingJob};
use phalanx_operator::forms::class_of;
use phalanx_placement::Class;

use super::super::placement::PlacementArguments;
use crate::exit::{Exit, Failure};
use crate::output::{FormatArguments, Table, escape, print, print_table};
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
        let class = Some(format!("{}/{}", self.class.name, self.class.version));
        let explanation = self.target.invoke(ExplainPlacement { class, ..self.placement.into() }).await?;
        self.format.print(&explanation, |explanation| {
            print_table(&table(explanation))?;
            print(&waiting(&explanation.waiting))
        })?;
        for node in &explanation.silent {
            errln!("phalanx: {node} did not respond, so its workers are not listed");
        }
        match explanation.never {
            None => Ok(()),
            Some(never) => Err(Failure::new(Exit::NotFound, format!("no worker matches: {never}"))),
        }
    }
}

fn table(explanation: &PlacementExplanation) -> Table {
    let has_resources = explanation.workers.iter().any(|worker| !worker.resources.is_empty());
    let mut columns = vec!["RANK", "NODE", "VERDICT"];
    columns.extend(has_resources.then_some("RESERVED"));
    let mut table = Table::new(&columns).key_columns(&["NODE"]).reason_columns(&["VERDICT"]);
    for worker in explanation.workers.iter().cloned() {
        let place = worker.place.map(|place| place.to_string()).unwrap_or_default();
        let mut row = vec![place, worker.node, worker.words];
        row.extend(has_resources.then(|| worker.resources.to_string()));
        table.row(row);
    }
    table
}

/// Formats the jobs of this job class that are waiting or have failed, each with its reason. Whatever blocks
/// a waiting job would also block a new task.
fn waiting(jobs: &[WaitingJob]) -> String {
    escape::lines(jobs.iter().map(|WaitingJob { job, waits }| format!("job {job}: {waits}")))
}

#[cfg(test)]
mod tests {
    use phalanx::{NodeStatus, Preferences, Requirements};
    use phalanx_operator::forms::{Waits, Workers};
    use serde_json::json;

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
        let explanation = samples::received(&PlacementExplanation::new(&explanation, waits, &[]));
        let text = table(&explanation).render(false) + &waiting(&explanation.waiting);
        insta::assert_snapshot!(format!("{text}\n{:#}", json!(explanation)));
        insta::assert_snapshot!(table(&explanation).at_widths());
        let requirements = Requirements { tasks_max: Some(1), ..requirements };
        let failure = workers.ranked(&requirements, &preferences).unwrap_err().to_string();
        assert!(failure.contains("task explain"), "{failure}");
    }
}
