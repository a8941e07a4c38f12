//! The scheduling options that users write, and their conversion to requirements and preferences.

use std::fmt;
use std::str::FromStr;

use phalanx::{Metric, Preferences, Ranking, Requirements, Resources, Selector};
use phalanx_data::object_of;
use phalanx_placement::Class;

use super::ApiError;

/// The user's options that determine on which worker a task runs.
#[derive(Debug, Clone)]
pub struct Choice {
    /// The selector that the worker's labels must match.
    pub selector: Option<Selector>,
    /// A data object, as `SET/NAME`, of which the worker must hold a replica.
    pub near: Option<String>,
    /// The resources that the task reserves.
    pub needs: Resources,
    /// Selectors of preferred workers, each with a weight in percent. A weight of 100 outweighs any
    /// difference in load.
    pub prefer: Vec<(Selector, i16)>,
    /// The strategy that ranks eligible workers.
    pub rank: Rank,
    /// The resource whose usage `rank` and `used_max` refer to.
    pub by: Metric,
    /// The maximum number of tasks on the worker, including the new one.
    pub tasks_max: Option<u32>,
    /// The worker's maximum resource usage, in percent.
    pub used_max: Option<u8>,
}

/// A strategy for ranking eligible workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Rank {
    /// Prefer the least loaded worker.
    #[default]
    LeastLoaded,
    /// Prefer the most loaded worker, so that others stay empty.
    Pack,
    /// Choose at random, with a higher probability for less loaded workers.
    Weighted,
    /// Choose uniformly at random.
    Random,
}

impl FromStr for Rank {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "least-loaded" => Ok(Self::LeastLoaded),
            "pack" => Ok(Self::Pack),
            "weighted" => Ok(Self::Weighted),
            "random" => Ok(Self::Random),
            _ => Err("use one of least-loaded, pack, weighted, random"),
        }
    }
}

impl fmt::Display for Rank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeastLoaded => "least-loaded",
            Self::Pack => "pack",
            Self::Weighted => "weighted",
            Self::Random => "random",
        })
    }
}

/// The resource that measures a worker's usage, parsed from `mix`, `memory`, `cpu`, `load` or `disk`.
#[derive(Debug, Clone, Copy)]
pub struct By(pub Metric);

impl FromStr for By {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "mix" => Ok(Self(Metric::Mix)),
            "memory" => Ok(Self(Metric::Memory)),
            "cpu" => Ok(Self(Metric::Cpu)),
            "load" => Ok(Self(Metric::Load)),
            "disk" => Ok(Self(Metric::Disk)),
            _ => Err("use one of mix, memory, cpu, load, disk"),
        }
    }
}

impl fmt::Display for By {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A label selector with its preference weight, parsed from a text such as `zone=a:50`.
#[derive(Debug, Clone)]
pub struct Preferred(pub Selector, pub i16);

impl FromStr for Preferred {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (selector, weight) =
            text.rsplit_once(':').ok_or("invalid preference: use SELECTOR:WEIGHT, such as zone=a:50")?;
        let weight = weight.parse().map_err(|_| "invalid weight: use a percentage, such as 50 or -100")?;
        Ok(Self(selector.parse().map_err(|error| format!("{error}"))?, weight))
    }
}

impl fmt::Display for Preferred {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.0, self.1)
    }
}

/// A reference to a data object, validated as `SET/NAME`.
#[derive(Debug, Clone)]
pub struct Object(pub String);

impl FromStr for Object {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        object_of(text).map_err(|error| format!("use SET/NAME, such as photos/cat.jpg: {error}"))?;
        Requirements::default().near(text).map_err(|error| error.to_string())?;
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A percentage from 0 to 100.
#[derive(Debug, Clone, Copy)]
pub struct Percent(pub u8);

impl FromStr for Percent {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let percent = text.parse().ok().filter(|percent| *percent <= 100);
        percent.map(Self).ok_or("use a number from 0 to 100")
    }
}

impl Choice {
    /// Returns the requirements that a worker must meet to be eligible.
    ///
    /// # Errors
    /// Fails if the selector, the needs and the object name together are too long.
    pub fn requirements(&self, class: Option<Class>) -> Result<Requirements, ApiError> {
        let requirements = Requirements {
            class,
            selector: self.selector.clone().unwrap_or_default(),
            tasks_max: self.tasks_max,
            used_max_percent: self.used_max.map(|percent| (self.by, percent)).into_iter().collect(),
            ..Requirements::default()
        };
        let requirements = requirements.needs(&self.needs).map_err(ApiError::usage)?;
        match &self.near {
            Some(object) => requirements.near(object).map_err(ApiError::usage),
            None => Ok(requirements),
        }
    }

    /// Returns the preferences for a single task. With needs, they rank as many workers as possible, because only
    /// a worker knows what it has free.
    pub(crate) fn candidates(&self) -> Result<Preferences, ApiError> {
        let preferences = self.preferences()?;
        Ok(if self.needs.is_empty() { preferences } else { preferences.ranked(Preferences::RANKED_MAX) })
    }

    /// Returns the preferences that rank the eligible workers.
    ///
    /// # Errors
    /// Fails if there are too many preferences.
    pub fn preferences(&self) -> Result<Preferences, ApiError> {
        let ranking = match self.rank {
            Rank::LeastLoaded => Ranking::LeastLoaded(self.by),
            Rank::Pack => Ranking::Pack(self.by),
            Rank::Weighted => Ranking::Weighted(self.by),
            Rank::Random => Ranking::Random,
        };
        let ranked = Preferences::new(ranking);
        let preferred = self
            .prefer
            .iter()
            .try_fold(ranked, |ranked, (selector, weight)| ranked.prefer(selector.clone(), *weight));
        preferred.map_err(ApiError::usage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::forms::class_of;

    #[test]
    fn options_are_displayed_as_they_are_parsed() {
        fn check<T: FromStr<Err: fmt::Debug> + fmt::Display>(texts: &[&str]) {
            for text in texts {
                assert_eq!(text.parse::<T>().unwrap().to_string(), *text);
            }
        }
        check::<Rank>(&["least-loaded", "pack", "weighted", "random"]);
        check::<By>(&["mix", "memory", "cpu", "load", "disk"]);
        check::<Preferred>(&["zone=a:50", "zone in (a, b):-100"]);
        check::<Object>(&["photos/2026/cat.jpg"]);
    }

    #[test]
    fn preferences_and_classes_are_parsed() {
        let Preferred(selector, weight) = "zone in (a, b):-100".parse().unwrap();
        assert_eq!((selector.to_string().as_str(), weight), ("zone in (a, b)", -100));
        for invalid in ["zone=a", "zone=a:much", "(:1"] {
            assert!(invalid.parse::<Preferred>().is_err(), "{invalid}");
        }
        assert_eq!(class_of("a/b/2"), Ok(Class { name: "a/b".to_owned(), version: 2 }));
        assert!(class_of("process").is_err() && class_of("process/x").is_err());
    }
}
