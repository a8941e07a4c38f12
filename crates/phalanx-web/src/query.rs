//! Parsing of URL query strings.

use std::fmt::Display;
use std::str::FromStr;

use phalanx_operator::forms::{Trouble, value_of};

/// The parameters of a query string. A name may be repeated, and a parameter with an empty value is ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn new(text: &str) -> Self {
        let pairs = form_urlencoded::parse(text.as_bytes()).into_owned();
        Self(pairs.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// Returns the first parameter name that is not in `known`.
    pub(crate) fn unknown(&self, known: &[&str]) -> Option<&str> {
        self.0.iter().map(|(name, _)| name.as_str()).find(|name| !known.contains(name))
    }

    /// Parses all values of a parameter.
    pub(crate) fn all<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Vec<T>, Trouble> {
        let values = self.0.iter().filter(|(own, _)| own == name);
        values
            .map(|(_, value)| value_of(value).map_err(|error| Trouble::usage(format!("{name}: {error}"))))
            .collect()
    }

    /// Parses the last value of a parameter. Returns `None` if it is absent.
    pub(crate) fn one<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<Option<T>, Trouble> {
        Ok(self.all(name)?.pop())
    }

    /// Parses the last value of a required parameter.
    pub(crate) fn required<T: FromStr<Err: Display + 'static>>(&self, name: &str) -> Result<T, Trouble> {
        self.one(name)?
            .ok_or_else(|| Trouble::usage(format!("the parameter {name} is missing: add ?{name}=")))
    }

    /// Returns the encoded query string with one parameter set to a new value.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let others = self.0.iter().filter(|(own, _)| own != name);
        form_urlencoded::Serializer::new(String::new()).extend_pairs(others).append_pair(name, value).finish()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::*;

    #[test]
    fn values_are_parsed_and_errors_name_the_parameter() {
        let query = Query::new("where=gpu%20%26%26+zone%3Da&limit=7&limit=9&after=");
        assert_eq!(query.one::<String>("where").unwrap().unwrap(), "gpu && zone=a");
        assert_eq!((query.one("limit"), query.all("limit")), (Ok(Some(9)), Ok(vec![7, 9])));
        assert_eq!(query.one::<String>("after"), Ok(None));
        assert_eq!((query.unknown(&["where", "limit"]), query.unknown(&["where"])), (None, Some("limit")));
        assert!(query.required::<u8>("name").unwrap_err().message.contains("?name="));
        assert!(query.one::<u8>("where").unwrap_err().message.starts_with("where: "));
        let next = Query::new(&query.with("after", "a/b#1"));
        assert_eq!((next.one("after"), next.one("limit")), (Ok(Some("a/b#1".to_owned())), Ok(Some(9))));
    }
}
