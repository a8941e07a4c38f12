//! Amounts of cores, memory, GPUs and custom resources.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Amounts are stored in thousandths.
const UNIT: u64 = 1_000;
const AMOUNT_MAX: u64 = 10_u64.pow(15) * UNIT;

/// Size suffixes, from the largest. A bare letter is binary, as in Docker and Slurm.
const SUFFIXES: [(&str, &str, u64, u64); 4] = [
    ("TiB", "TB", 1 << 40, 1_000_000_000_000),
    ("GiB", "GB", 1 << 30, 1_000_000_000),
    ("MiB", "MB", 1 << 20, 1_000_000),
    ("KiB", "KB", 1 << 10, 1_000),
];

/// The prefix of the entries by which a worker's class list advertises its resources.
const CLASS_PREFIX: &str = "phalanx.has.";

/// Amounts of named resources: what a worker has, or what a task needs. Amounts have three decimal places.
///
/// `cores`, `memory` (in bytes) and `gpu` are detected by workers. Any other name is a custom resource.
///
/// # Examples
///
/// ```
/// use phalanx_base::Resources;
///
/// let needs: Resources = "cores=0.5, memory=2GiB, gpu=1".parse()?;
/// assert_eq!(needs, Resources::new().cores(0.5).memory(2 << 30).with("gpu", 1.0));
/// assert_eq!(needs.to_string(), "cores=0.5,gpu=1,memory=2GiB");
/// # Ok::<(), phalanx_base::ResourcesError>(())
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resources(BTreeMap<String, u64>);

/// Why [`Resources`] are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResourcesError {
    /// An entry is not of the form `NAME=AMOUNT`.
    #[error("{0:?} has no amount: write NAME=AMOUNT, as in cores=0.5,memory=2GiB")]
    Syntax(String),
    /// A resource name is invalid.
    #[error(
        "invalid resource name {0:?}: use up to {max} lower-case letters, digits, - and _, starting with \
         a letter",
        max = Resources::NAME_BYTES_MAX
    )]
    Name(String),
    /// The amount of this resource is invalid.
    #[error("invalid amount of {0}: use 0, a number from 0.001 to 10^15, or a size such as 2GiB")]
    Amount(String),
    /// This resource is given twice.
    #[error("the resource {0} is given twice: specify it only once")]
    Repeated(String),
    /// There are more than [`Resources::NAMES_MAX`] resources, or the selector has no space left for them.
    #[error("too many resources: use at most {}, or shorten the selector", Resources::NAMES_MAX)]
    TooMany,
    /// The devices of this resource are invalid.
    #[error("invalid devices of {0}: list up to 1,024 distinct IDs without commas or white space")]
    Devices(String),
}

impl Resources {
    /// The maximum number of resources of a worker or a task.
    pub const NAMES_MAX: usize = 16;
    /// The maximum length of a resource name.
    pub const NAME_BYTES_MAX: usize = 24;

    /// Returns no resources.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of cores.
    #[must_use]
    pub fn cores(self, cores: f64) -> Self {
        self.with("cores", cores)
    }

    /// Sets the memory in bytes.
    #[must_use]
    pub fn memory(self, bytes: u64) -> Self {
        self.with_thousandths("memory", bytes.saturating_mul(UNIT))
    }

    /// Sets the amount of a resource, such as `gpu`. An amount of zero is kept, and overrides a default. An
    /// invalid name or amount is reported when the resources are used, or by [`check`](Self::check).
    #[must_use]
    pub fn with(self, name: &str, amount: f64) -> Self {
        let is_valid = amount == 0.0 || amount >= 0.001;
        self.with_thousandths(name, if is_valid { (amount * 1_000.0).round() as u64 } else { u64::MAX })
    }

    /// Sets every amount that `other` has.
    #[must_use]
    pub fn with_all(mut self, other: &Self) -> Self {
        self.0.extend(other.0.clone());
        self
    }

    /// Returns the amount of a resource, if it is set.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<f64> {
        self.0.get(name).map(|amount| *amount as f64 / 1_000.0)
    }

    /// Returns the names and amounts, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, f64)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount as f64 / 1_000.0))
    }

    /// Returns whether no amount is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many times `needs` fits into these resources, or `u64::MAX` if it needs nothing.
    #[must_use]
    pub fn fits(&self, needs: &Self) -> u64 {
        let times = |(name, need): (&String, &u64)| self.0.get(name).unwrap_or(&0).checked_div(*need);
        needs.0.iter().filter_map(times).min().unwrap_or(u64::MAX)
    }

    /// Validates the names, the amounts and their number. Parsed resources are always valid.
    ///
    /// # Errors
    /// Returns the first problem found.
    pub fn check(&self) -> Result<(), ResourcesError> {
        for (name, amount) in &self.0 {
            let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_');
            let starts_with_letter = name.starts_with(|c: char| c.is_ascii_lowercase());
            if !starts_with_letter || name.len() > Self::NAME_BYTES_MAX || !name.chars().all(is_allowed) {
                return Err(ResourcesError::Name(name.chars().take(64).collect()));
            }
            if *amount > AMOUNT_MAX {
                return Err(ResourcesError::Amount(name.clone()));
            }
        }
        if self.0.len() > Self::NAMES_MAX { Err(ResourcesError::TooMany) } else { Ok(()) }
    }

    /// Returns the exact text of one amount, such as `0.5` or `2GiB`. A resource that is not set has `0`.
    #[doc(hidden)]
    #[must_use]
    pub fn amount_text(&self, name: &str) -> String {
        let amount = self.0.get(name).copied().unwrap_or(0);
        let is_size = amount > 0 && (name == "memory" || amount >= (1 << 20) * UNIT);
        let exact = SUFFIXES.iter().find(|(_, _, size, _)| is_size && amount.is_multiple_of(size * UNIT));
        match exact {
            Some((suffix, _, size, _)) => format!("{}{suffix}", amount / (size * UNIT)),
            None if amount.is_multiple_of(UNIT) => (amount / UNIT).to_string(),
            None => format!("{}.{:03}", amount / UNIT, amount % UNIT).trim_end_matches('0').to_owned(),
        }
    }

    /// Sets an exact amount in thousandths.
    #[doc(hidden)]
    #[must_use]
    pub fn with_thousandths(mut self, name: &str, amount: u64) -> Self {
        self.0.insert(name.to_owned(), amount);
        self
    }

    /// Returns the names and the exact amounts in thousandths, sorted by name.
    #[doc(hidden)]
    pub fn thousandths(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    /// Returns the entries that advertise these resources in a worker's class list. That list already reaches
    /// every scheduler, even through older nodes, and is as constant as the worker's resources.
    #[doc(hidden)]
    pub fn class_names(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(name, amount)| format!("{CLASS_PREFIX}{name}.{amount}"))
    }

    /// Parses one of the [`class_names`](Self::class_names) into a name and an amount in thousandths.
    #[doc(hidden)]
    #[must_use]
    pub fn parse_class_name(class: &str) -> Option<(&str, u64)> {
        let (name, amount) = class.strip_prefix(CLASS_PREFIX)?.split_once('.')?;
        Some((name, amount.parse().ok()?))
    }

    /// Returns the resources that a worker's class list advertises.
    #[doc(hidden)]
    pub fn from_class_names<'c>(classes: impl IntoIterator<Item = &'c str>) -> Self {
        let amounts = classes.into_iter().filter_map(Self::parse_class_name);
        Self(amounts.map(|(name, amount)| (name.to_owned(), amount)).collect())
    }
}

/// Parses a decimal number with an optional size suffix into thousandths.
fn parse_amount(text: &str) -> Option<u64> {
    let (number, suffix) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let factor = |&(binary, decimal, size, decimal_size): &(&str, &str, u64, u64)| {
        let is = |known: &str| known.eq_ignore_ascii_case(suffix);
        // A lone `m` means thousandths in Kubernetes, so it is refused rather than guessed.
        let is_binary = is(binary) || is(&binary[..2]) || suffix == &binary[..1];
        is_binary.then_some(size).or(is(decimal).then_some(decimal_size))
    };
    let factor = if matches!(suffix, "" | "B") { 1 } else { SUFFIXES.iter().find_map(factor)? };
    let (whole, fraction) = number.trim_end().split_once('.').unwrap_or((number.trim_end(), ""));
    let digits = format!("{whole}{fraction}");
    let digits: u128 = digits.parse().ok().filter(|_| !digits.starts_with('+'))?;
    let scale = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let amount = digits.checked_mul(u128::from(factor * UNIT))? / scale;
    u64::try_from(amount).ok().filter(|amount| *amount > 0 || digits == 0)
}

impl FromStr for Resources {
    type Err = ResourcesError;

    fn from_str(text: &str) -> Result<Self, ResourcesError> {
        let mut resources = Self::new();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, amount) = entry.split_once('=').ok_or_else(|| ResourcesError::Syntax(entry.into()))?;
            let (name, amount) = (name.trim(), parse_amount(amount.trim()).unwrap_or(u64::MAX));
            if resources.0.insert(name.to_owned(), amount).is_some() {
                return Err(ResourcesError::Repeated(name.to_owned()));
            }
            resources.check()?;
        }
        Ok(resources)
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let amounts: Vec<String> =
            self.0.keys().map(|name| format!("{name}={}", self.amount_text(name))).collect();
        f.pad(&amounts.join(","))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn amounts_are_parsed_exactly() {
        for (text, shown) in [
            ("", ""),
            (" gpu = .25 , cores=2.50,", "cores=2.5,gpu=0.25"),
            ("memory=1.5 GiB", "memory=1536MiB"),
            ("memory=2G,disk=1ti", "disk=1TiB,memory=2GiB"),
            ("memory=1kB,licence=1024,cores=0", "cores=0,licence=1024,memory=1000"),
        ] {
            assert_eq!(text.parse::<Resources>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn invalid_resources_are_refused() {
        let error = |text: &str| text.parse::<Resources>().unwrap_err();
        for amount in ["", ".", "-1", "+1", "1e3", "NaN", "0.0001", "500m", "1.2.3", "9999999TiB", "１"] {
            assert_eq!(error(&format!("a={amount}")), ResourcesError::Amount("a".into()), "{amount}");
        }
        for name in ["", "GPU", "1a", "a.b", &"a".repeat(25)] {
            assert_eq!(error(&format!("{name}=1")), ResourcesError::Name(name.into()));
        }
        assert_eq!(error("gpu"), ResourcesError::Syntax("gpu".into()));
        assert_eq!(error("a=1,a=2"), ResourcesError::Repeated("a".into()));
        let many: Vec<String> = (0..17).map(|number| format!("r{number}=1")).collect();
        assert_eq!(error(&many.join(",")), ResourcesError::TooMany);
        for amount in [-1.0, f64::NAN, f64::INFINITY, 0.0001] {
            assert!(Resources::new().cores(amount).check().is_err(), "{amount}");
        }
    }

    proptest! {
        #[test]
        fn text_and_class_names_round_trip(
            name in "memory|[a-z][a-z0-9_-]{0,23}", amount in 0..=AMOUNT_MAX, shift in 0..60_u32
        ) {
            let resources = Resources::new().with_thousandths(&name, amount >> shift);
            prop_assert_eq!(resources.to_string().parse(), Ok(resources.clone()));
            let classes: Vec<String> = resources.class_names().collect();
            prop_assert!(classes[0].len() <= 64);
            prop_assert_eq!(Resources::from_class_names(classes.iter().map(String::as_str)), resources);
        }
    }
}
