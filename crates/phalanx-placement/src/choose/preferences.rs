//! Preferences: the criteria that rank eligible workers.

use std::fmt;

use phalanx_base::fields::{Extensible, Fields};
use serde::{Deserialize, Serialize, Serializer};

use crate::{LabelPath, Metric, Selector};

/// The base ranking of workers, before affinities and spreads are applied. Each variant gives a score from 0
/// to 1, and the highest is best.
///
/// A worker that does not report the metric counts as half full. A worker's *free share* is its unused
/// fraction of the resource. Load reports take seconds to reflect a new task, so each running task also
/// reduces the free share slightly. With 64 tasks the reduction is a third, and it never reaches half.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ranking {
    /// Prefers the least loaded worker by this metric, which evens out the load.
    LeastLoaded(Metric),
    /// Prefers the most loaded eligible worker, which keeps others empty. Combine it with a usage limit on
    /// the same metric.
    Pack(Metric),
    /// Chooses at random, weighted by the fraction of the resource that each worker has free. Unlike with
    /// `LeastLoaded`, concurrent callers with the same stale reports do not all choose the same worker.
    ///
    /// This is weighted sampling without replacement (Efraimidis and Spirakis, 2006): each worker draws `u`
    /// from (0, 1), and the smallest `-ln(u) ÷ free` wins. A full worker ranks last.
    Weighted(Metric),
    /// Chooses uniformly at random.
    Random,
}

impl Default for Ranking {
    fn default() -> Self {
        Self::LeastLoaded(Metric::Mix)
    }
}

impl fmt::Display for Ranking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::LeastLoaded(metric) => write!(f, "free {metric}"),
            Self::Pack(metric) => write!(f, "used {metric}"),
            Self::Weighted(metric) => write!(f, "random weighted by free {metric}"),
            Self::Random => f.write_str("random"),
        }
    }
}

/// A preference for or against workers whose labels match a selector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// The selector for the workers that the weight applies to.
    pub selector: Selector,
    /// The amount added to a matching worker's score, in percent of a [`Ranking`]'s full range. A weight of
    /// 100 outweighs any difference in load. A negative weight lowers the score.
    pub weight_percent: i16,
}

/// Spreads a job's tasks over the values of a label. Workers whose label value has the fewest of the job's
/// tasks are preferred, regardless of their score. All workers that have no value for the label form one
/// additional group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// The label to spread over, such as `zone`.
    pub label: LabelPath,
    /// The maximum number of the job's tasks per label value, including the new one; `None` for no limit.
    pub tasks_max: Option<u32>,
}

/// An error from adding an affinity or a spread to [`Preferences`]. The preferences are consumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PreferencesError {
    /// The limit of [`Preferences::AFFINITIES_MAX`] affinities is reached.
    #[error("more than {} affinities: combine some with `||`", Preferences::AFFINITIES_MAX)]
    TooManyAffinities,
    /// The limit of [`Preferences::SPREADS_MAX`] spreads is reached.
    #[error("more than {} spreads: remove the last ones, which have little effect", Preferences::SPREADS_MAX)]
    TooManySpreads,
}

/// The criteria that rank the workers that meet the requirements. Deserialization enforces the same limits as
/// the builder methods.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Preferences {
    ranking: Ranking,
    affinities: Vec<Affinity>,
    spreads: Vec<Spread>,
    ranked_max: usize,
    /// The added fields of the job that has these preferences. `JobSpec` cannot hold them, because all its members
    /// are public.
    #[doc(hidden)]
    pub job_fields: Fields<Self>,
}

#[doc(hidden)]
impl Extensible for Preferences {
    const KIND: u8 = 1;
    // The owner and the sharing, which `phalanx-supervision` defines.
    const TAGS: &'static [u16] = &[1, 2];
}

impl Preferences {
    /// The maximum number of affinities, which are weighted preferences for workers with certain labels. The
    /// number is limited because each one is evaluated for every worker.
    pub const AFFINITIES_MAX: usize = 16;
    /// The maximum number of labels over which tasks can be spread. Four is enough for region, zone, rack and
    /// host.
    pub const SPREADS_MAX: usize = 4;
    /// The maximum absolute weight of an affinity, in percent. It is ten times the full range of the score
    /// that ranks workers.
    pub const WEIGHT_PERCENT_MAX: i16 = 1000;
    /// The maximum length of the ranked list of workers that one scheduling decision returns. If all of these
    /// workers decline the work, the caller should choose again.
    pub const RANKED_MAX: usize = 64;
    /// The default number of workers in a scheduling result: the best worker and its fallbacks.
    pub const RANKED: usize = 3;

    /// Creates preferences with this ranking, and no affinities or spreads.
    #[must_use]
    pub fn new(ranking: Ranking) -> Self {
        Self {
            ranking,
            affinities: Vec::new(),
            spreads: Vec::new(),
            ranked_max: Self::RANKED,
            job_fields: Fields::default(),
        }
    }

    /// Adds an affinity. The weight is clamped to ±[`WEIGHT_PERCENT_MAX`](Self::WEIGHT_PERCENT_MAX).
    ///
    /// # Errors
    /// [`PreferencesError::TooManyAffinities`].
    pub fn prefer(mut self, selector: Selector, weight_percent: i16) -> Result<Self, PreferencesError> {
        if self.affinities.len() == Self::AFFINITIES_MAX {
            return Err(PreferencesError::TooManyAffinities);
        }
        let weight_percent = weight_percent.clamp(-Self::WEIGHT_PERCENT_MAX, Self::WEIGHT_PERCENT_MAX);
        self.affinities.push(Affinity { selector, weight_percent });
        Ok(self)
    }

    /// Adds a preference for spreading tasks over the values of `label`. If several are added, each later one
    /// only breaks ties between workers that the earlier ones rank equally.
    ///
    /// # Errors
    /// [`PreferencesError::TooManySpreads`].
    pub fn spread_over(mut self, label: LabelPath, tasks_max: Option<u32>) -> Result<Self, PreferencesError> {
        if self.spreads.len() == Self::SPREADS_MAX {
            return Err(PreferencesError::TooManySpreads);
        }
        self.spreads.push(Spread { label, tasks_max });
        Ok(self)
    }

    /// Sets the maximum number of workers in the resulting ranking. The value is clamped to between 1 and
    /// [`RANKED_MAX`](Self::RANKED_MAX).
    #[must_use]
    pub fn ranked(self, count: usize) -> Self {
        Self { ranked_max: count.clamp(1, Self::RANKED_MAX), ..self }
    }

    /// Returns the basic rule by which eligible workers are ranked.
    #[must_use]
    pub fn ranking(&self) -> Ranking {
        self.ranking
    }

    /// Returns the affinities.
    #[must_use]
    pub fn affinities(&self) -> &[Affinity] {
        &self.affinities
    }

    /// Returns the rules for spreading tasks across workers, the most important first.
    #[must_use]
    pub fn spreads(&self) -> &[Spread] {
        &self.spreads
    }

    /// Returns the maximum length of the ranked list of workers that one scheduling decision returns.
    #[must_use]
    pub fn ranked_max(&self) -> usize {
        self.ranked_max
    }
}

impl Default for Preferences {
    fn default() -> Self {
        Self::new(Ranking::default())
    }
}

/// The serialized form of [`Preferences`], before validation.
#[derive(Serialize, Deserialize)]
struct Unchecked {
    ranking: Ranking,
    affinities: Vec<Affinity>,
    spreads: Vec<Spread>,
    ranked_max: usize,
}

impl Serialize for Preferences {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { ranking, affinities, spreads, ranked_max, job_fields } = self.clone();
        job_fields.write::<S::Error>()?;
        Unchecked { ranking, affinities, spreads, ranked_max }.serialize(serializer)
    }
}

impl TryFrom<Unchecked> for Preferences {
    type Error = PreferencesError;
    fn try_from(unchecked: Unchecked) -> Result<Self, PreferencesError> {
        let mut checked = Self::new(unchecked.ranking).ranked(unchecked.ranked_max);
        for Affinity { selector, weight_percent } in unchecked.affinities {
            checked = checked.prefer(selector, weight_percent)?;
        }
        for Spread { label, tasks_max } in unchecked.spreads {
            checked = checked.spread_over(label, tasks_max)?;
        }
        Ok(Self { job_fields: Fields::read(), ..checked })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deserialization_enforces_the_limits() {
        let zone: LabelPath = "zone".parse().unwrap();
        let built = Preferences::new(Ranking::Pack(Metric::Cpu)).prefer("gpu && !spot".parse().unwrap(), 40);
        let built = built.unwrap().spread_over(zone.clone(), Some(3)).unwrap().ranked(7);
        let bytes = postcard::to_vec(&built).unwrap();
        assert_eq!(postcard::from_bytes::<Preferences>(&bytes), Ok(built));

        let spreads = vec![Spread { label: zone, tasks_max: None }; Preferences::SPREADS_MAX + 1];
        let ranking = Ranking::Random;
        let affinities = Vec::new();
        let unchecked = Unchecked { ranking, affinities, spreads, ranked_max: 1 };
        let bytes = postcard::to_vec(&unchecked).unwrap();
        assert!(postcard::from_bytes::<Preferences>(&bytes).is_err());
    }
}
