//! The command-line options for selecting a worker.

use clap::{Args, ValueEnum};
use phalanx::{Metric, Preferences, Requirements, Selector};
use phalanx_operator::forms::{self, Choice, Object, Preferred};
use phalanx_placement::Class;

use crate::exit::Failure;

/// The requirements and preferences for selecting a worker.
#[derive(Debug, Args)]
pub(crate) struct PlacementArguments {
    /// Label selector that the worker must match, such as 'gpu && zone in (a, b) && !spot'
    #[arg(long = "where", value_name = "SELECTOR", help_heading = "Placement")]
    selector: Option<Selector>,
    /// Run on a worker that holds this object, given as SET/NAME; the task gets its path in $PHALANX_DATA
    #[arg(long, value_name = "OBJECT", value_parser = object, help_heading = "Placement")]
    near: Option<String>,
    /// Prefer or avoid workers that match a selector, such as 'zone=a:50' or 'spot:-100'. A weight of 100
    /// makes a match count as much as the worker's load; can be repeated
    #[arg(long, value_name = "SELECTOR:WEIGHT", value_parser = preference, allow_hyphen_values = true, help_heading = "Placement")]
    prefer: Vec<(Selector, i16)>,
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

impl From<By> for Metric {
    fn from(by: By) -> Self {
        match by {
            By::Mix => Self::Mix,
            By::Memory => Self::Memory,
            By::Cpu => Self::Cpu,
            By::Load => Self::Load,
            By::Disk => Self::Disk,
        }
    }
}

/// Validates an object name of the form `SET/NAME`.
fn object(text: &str) -> Result<String, String> {
    text.parse::<Object>().map(|object| object.0)
}

fn preference(text: &str) -> Result<(Selector, i16), String> {
    text.parse::<Preferred>().map(|Preferred(selector, weight)| (selector, weight))
}

impl PlacementArguments {
    fn choice(&self) -> Choice {
        Choice {
            selector: self.selector.clone(),
            near: self.near.clone(),
            prefer: self.prefer.clone(),
            rank: match self.rank {
                Rank::LeastLoaded => forms::Rank::LeastLoaded,
                Rank::Pack => forms::Rank::Pack,
                Rank::Weighted => forms::Rank::Weighted,
                Rank::Random => forms::Rank::Random,
            },
            by: self.by.into(),
            tasks_max: self.tasks_max,
            used_max: self.used_max,
        }
    }

    /// Returns the object, given with `--near`, that the task's worker must hold.
    pub(crate) fn object(&self) -> Option<&str> {
        self.near.as_deref()
    }

    /// Returns the requirements that a worker must meet.
    ///
    /// # Errors
    /// Fails if the selector and the object name are too long together.
    pub(crate) fn requirements(&self, class: Option<Class>) -> Result<Requirements, Failure> {
        Ok(self.choice().requirements(class)?)
    }

    pub(crate) fn preferences(&self) -> Result<Preferences, Failure> {
        Ok(self.choice().preferences()?)
    }
}
