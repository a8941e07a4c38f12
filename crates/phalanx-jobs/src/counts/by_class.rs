//! A bounded map from job class names to metric values.

use phalanx_base::sorted::SortedMap;

/// The maximum number of job classes that get their own metric value. All further classes share one value.
/// The limit exists because each class adds dozens of time series, which a metrics server keeps for weeks.
const CLASSES_MAX: usize = 64;

/// The metric label under which all further job classes are counted once there are [`CLASSES_MAX`] of them.
const OTHER: &str = "other";

/// A metric value for each job class, with stable indexes.
#[derive(Debug)]
pub(crate) struct ByClass<T> {
    indexes: SortedMap<String, usize>,
    values: Vec<(String, T)>,
    /// The index of the last lookup, cached because consecutive calls usually have the same class.
    last: usize,
    /// The name and index of the last [`index_of_static`](Self::index_of_static) lookup.
    last_static: Option<(&'static str, usize)>,
}

impl<T> Default for ByClass<T> {
    fn default() -> Self {
        Self { indexes: SortedMap::new(), values: Vec::new(), last: 0, last_static: None }
    }
}

impl<T: Default> ByClass<T> {
    /// Returns the stable index of a class's value, inserting the value if necessary.
    pub(crate) fn index_of(&mut self, class: &str) -> usize {
        if self.values.get(self.last).is_none_or(|(name, _)| name != class) {
            self.last = self.find(class);
        }
        self.last
    }

    /// Returns the index for a static class name. A repeated lookup compares only pointers, not strings.
    pub(crate) fn index_of_static(&mut self, class: &'static str) -> usize {
        match self.last_static {
            Some((last, index)) if std::ptr::eq(last, class) => index,
            _ => {
                let index = self.index_of(class);
                self.last_static = Some((class, index));
                index
            }
        }
    }

    fn find(&mut self, class: &str) -> usize {
        if let Some(index) = self.indexes.get(class) {
            return *index;
        }
        let class = if self.indexes.len() < CLASSES_MAX { class } else { OTHER };
        *self.indexes.entry(class.to_owned()).or_insert_with(|| {
            self.values.push((class.to_owned(), T::default()));
            self.values.len() - 1
        })
    }

    /// Returns the value at `index`.
    pub(crate) fn at(&mut self, index: usize) -> Option<&mut T> {
        self.values.get_mut(index).map(|(_, value)| value)
    }

    /// Returns the value of a class, inserting it if necessary.
    pub(crate) fn entry(&mut self, class: &str) -> &mut T {
        let index = self.index_of(class);
        &mut self.values[index].1
    }

    /// Iterates over the classes and their values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.values.iter().map(|(class, value)| (class.as_str(), value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_beyond_limit_share_one_value() {
        let mut counts = ByClass::<u64>::default();
        for round in 1..=2 {
            for class in 0..CLASSES_MAX + 10 {
                *counts.entry(&format!("c{class}")) += 1;
            }
            assert_eq!(counts.iter().count(), CLASSES_MAX + 1);
            assert_eq!((*counts.entry("c7"), *counts.entry("other")), (round, 10 * round));
        }
        let index = counts.index_of("c3");
        assert_eq!([counts.index_of_static("c3"), counts.index_of_static("c3")], [index; 2]);
        assert_ne!(counts.index_of_static("c4"), index);
        assert_eq!(counts.at(index), Some(&mut 2));
        assert_eq!(counts.at(1_000), None);
    }
}
