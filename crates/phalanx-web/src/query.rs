//! Converts a URL's query string to the parameters of a request.

use percent_encoding::percent_decode_str;
use phalanx_operator::api::Spec;
use phalanx_operator::forms::{ApiError, value_of};
use serde_json::{Map, Value};

/// The default number of rows in a page. A query may ask for up to `ROWS_MAX`.
const ROWS_DEFAULT: u64 = 100;
const ROWS_MAX: u64 = 1_000;

/// The released routes that make a change. As every read does, they ignore an empty parameter and take the last
/// of repeated ones. Other changes refuse both, because an unset shell variable must not drop a condition.
const LENIENT: &str = "cluster/join cluster/leave cluster/publish cluster/remove data job job/scale job/start \
    job/stop node/drain node/forget node/label node/ready node/standby node/stop task/kill task/signal task/stop \
    topics/publish";

/// The parameters of a query string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn new(text: &str) -> Result<Self, ApiError> {
        // Lossy decoding would make different names equal.
        percent_decode_str(text)
            .decode_utf8()
            .map_err(|_| ApiError::usage("the query is not valid UTF-8"))?;
        Ok(Self(form_urlencoded::parse(text.as_bytes()).into_owned().collect()))
    }

    /// Returns the query without the parameters that the schema `request` lacks.
    pub(crate) fn known_to(&self, request: &Value) -> Self {
        Self(self.0.iter().filter(|(name, _)| request["properties"].get(name).is_some()).cloned().collect())
    }

    /// Returns the JSON object of the parameters, with the types that the schema `request` gives them. A list
    /// that has `limit` is always paged.
    pub(crate) fn to_json(&self, spec: &Spec, request: &Value) -> Result<Value, ApiError> {
        let (path, mut parameters) = (spec.path, Map::new());
        let is_strict = |name: &str| is_strict(spec, name);
        for (name, text) in self.0.iter().filter(|(name, text)| is_strict(name) || !text.is_empty()) {
            let Some(schema) = request["properties"].get(name) else {
                return Err(unknown(name, path, request));
            };
            if is_strict(name)
                && (text.is_empty() || parameters.contains_key(name) && schema.get("items").is_none())
            {
                return Err(ApiError::usage(format!(
                    "{name}: give one value that is not empty, or leave it out"
                )));
            }
            let value =
                |schema| typed(text, schema).map_err(|error| ApiError::usage(format!("{name}: {error}")));
            let slot = parameters.entry(name).or_insert_with(|| Value::Array(Vec::new()));
            match (schema.get("items"), slot) {
                (Some(item), Value::Array(list)) => list.push(value(item)?),
                (_, slot) => *slot = value(schema)?,
            }
        }
        let is_missing = |name: &&String| is_required(request, name) && !parameters.contains_key(*name);
        if let Some(name) = properties(request).map(|(name, _)| name).find(is_missing) {
            return Err(ApiError::usage(format!("the parameter {name} is missing: add ?{name}=")));
        }
        if request["properties"].get("limit").is_some() {
            let limit = parameters.get("limit").and_then(Value::as_u64).unwrap_or(ROWS_DEFAULT);
            parameters.insert("limit".to_owned(), limit.clamp(1, ROWS_MAX).into());
        }
        Ok(parameters.into())
    }

    /// Returns the values, which name the object of a request in the audit log.
    pub(crate) fn subject(&self) -> String {
        self.0.iter().map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(" ")
    }

    /// Returns the encoded query string with one parameter set to a new value.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let others = self.0.iter().filter(|(own, _)| own != name);
        form_urlencoded::Serializer::new(String::new()).extend_pairs(others).append_pair(name, value).finish()
    }
}

/// Returns whether a route refuses the parameter `name` if it is empty or repeated.
pub(crate) fn is_strict(spec: &Spec, name: &str) -> bool {
    // This condition is newer than its lenient route.
    name == "if_version" || spec.is_change() && !LENIENT.split(' ').any(|lenient| lenient == spec.path)
}

/// Returns the name and schema of each parameter in the schema `request`.
pub(crate) fn properties(request: &Value) -> impl Iterator<Item = (&String, &Value)> {
    request["properties"].as_object().into_iter().flatten()
}

pub(crate) fn is_required(request: &Value, name: &str) -> bool {
    request["required"].as_array().is_some_and(|names| names.iter().any(|required| required == name))
}

fn typed(text: &str, schema: &Value) -> Result<Value, String> {
    // An optional parameter has a list of types that ends with null.
    match schema["type"].get(0).unwrap_or(&schema["type"]).as_str() {
        Some("boolean") => value_of::<bool>(text).map(Value::from),
        Some("integer") if schema["minimum"].is_u64() => value_of::<u64>(text).map(Value::from),
        Some("integer") => value_of::<i64>(text).map(Value::from),
        Some("number") => value_of::<f64>(text).map(Value::from),
        _ => Ok(text.into()),
    }
}

fn unknown(name: &str, path: &str, request: &Value) -> ApiError {
    let known: Vec<&str> = properties(request).map(|(name, _)| name.as_str()).collect();
    let known = if known.is_empty() { "no parameters".to_owned() } else { known.join(", ") };
    ApiError::usage(format!("unknown parameter {name}: v1/{path} takes {known}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::route::ROUTES;

    fn parameters(path: &str, query: &str) -> Result<Value, String> {
        let (route, request) = ROUTES.iter().find(|(route, _)| route.spec.path == path).unwrap();
        Query::new(query).and_then(|query| query.to_json(&route.spec, request)).map_err(|error| error.message)
    }

    #[test]
    fn values_get_the_types_of_the_schema() {
        let query = "where=gpu%20%26%26+zone%3Da&limit=7&limit=9&after=&status=007";
        let nodes = json!({"where": "gpu && zone=a", "limit": 9, "status": "007"});
        assert_eq!(parameters("nodes", query), Ok(nodes));
        assert_eq!(
            parameters("nodes", &Query::new(query).unwrap().with("after", "a/b#1")).unwrap()["after"],
            "a/b#1"
        );
        let label = json!({"name": "w", "change": ["a", "b-"], "reset": true});
        assert_eq!(parameters("node/label", "name=w&change=a&change=b-&reset=Yes&until_restart="), Ok(label));
    }

    #[test]
    fn lists_are_always_paged() {
        for (query, limit) in [("", 100), ("limit=0", 1), ("limit=99999", 1_000)] {
            assert_eq!(parameters("nodes", query), Ok(json!({"limit": limit})));
        }
    }

    #[test]
    fn errors_name_the_parameter() {
        for (path, query, start) in [
            ("node", "", "the parameter name is missing: add ?name="),
            ("node", "name=w&nmae=w", "unknown parameter nmae: v1/node takes name"),
            ("status", "a=1", "unknown parameter a: v1/status takes no parameters"),
            ("token/create", "name=e&role=run&classes=", "classes: give one value"),
            ("token/create", "name=e&role=read&role=admin", "role: give one value"),
            ("node", "name=caf%E9", "the query is not valid UTF-8"),
            ("nodes", "limit=-1", "limit: use a whole number"),
            ("node/label", "name=w&reset=maybe", "reset: use true or false"),
        ] {
            let error = parameters(path, query).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
