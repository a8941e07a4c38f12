//! The command-line options for selecting a worker.

use clap::{Args, ValueEnum};
use phalanx::{Metric, Resources, Selector};
use phalanx_operator::api::Text;
use phalanx_operator::api::tasks::ExplainPlacement;
use phalanx_operator::forms::{self, Object, Preferred};

/// The requirements and preferences for selecting a worker.
#[derive(Debug, Args)]
pub(crate) struct PlacementArguments {
    /// Label selector that the worker must match, such as 'gpu && zone in (a, b) && !spot'
    #[arg(long = "where", value_name = "SELECTOR", help_heading = "Placement")]
    selector: Option<Selector>,
    /// Run on a worker that holds this object, given as SET/NAME; the task gets its path in $PHALANX_DATA
    #[arg(long, value_name = "OBJECT", help_heading = "Placement")]
    near: Option<Object>,
    /// Resources to reserve on the worker, such as 'cores=0.5,memory=2GiB,gpu=1'
    #[arg(long, value_name = "RESOURCES", help_heading = "Placement")]
    needs: Option<Resources>,
    /// Prefer or avoid workers that match a selector, such as 'zone=a:50' or 'spot:-100'. A weight of 100
    /// makes a match count as much as the worker's load; can be repeated
    #[arg(long, value_name = "SELECTOR:WEIGHT", allow_hyphen_values = true, help_heading = "Placement")]
    prefer: Vec<Preferred>,
    /// Strategy for ranking the matching workers
    #[arg(long, value_enum, default_value_t, help_heading = "Placement")]
    rank: Rank,
    /// Usage metric to rank workers by
    #[arg(long, value_enum, default_value_t, help_heading = "Placement")]
    by: By,
    /// Maximum number of tasks on the worker, including the new one
    #[arg(long, value_name = "NUMBER", help_heading = "Placement")]
    tasks_max: Option<u32>,
    /// Maximum usage of the worker, measured by the --by metric
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100), help_heading = "Placement")]
    used_max: Option<u8>,
}

/// The strategy for ranking eligible workers.
#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum Rank {
    /// Prefer the least loaded worker
    #[default]
    LeastLoaded,
    /// Prefer the most loaded worker, to keep others empty
    Pack,
    /// Pick at random, favoring less loaded workers
    Weighted,
    /// Pick at random
    Random,
}

/// The usage metric by which workers are ranked.
#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum By {
    #[default]
    Mix,
    Memory,
    Cpu,
    Load,
    Disk,
}

impl From<PlacementArguments> for ExplainPlacement {
    fn from(arguments: PlacementArguments) -> Self {
        let PlacementArguments { selector, near, needs, prefer, rank, by, tasks_max, used_max } = arguments;
        let rank = match rank {
            Rank::LeastLoaded => forms::Rank::LeastLoaded,
            Rank::Pack => forms::Rank::Pack,
            Rank::Weighted => forms::Rank::Weighted,
            Rank::Random => forms::Rank::Random,
        };
        let metric = match by {
            By::Mix => Metric::Mix,
            By::Memory => Metric::Memory,
            By::Cpu => Metric::Cpu,
            By::Load => Metric::Load,
            By::Disk => Metric::Disk,
        };
        Self {
            class: None,
            r#where: selector.map(Text),
            near: near.map(Text),
            needs: needs.map(Text),
            prefer: prefer.into_iter().map(Text).collect(),
            rank: Some(Text(rank)),
            by: Some(Text(forms::By(metric))),
            tasks_max,
            used_max,
        }
    }
}
