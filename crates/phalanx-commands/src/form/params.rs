//! The `[params]` of a batch file, which the command line can override.

use std::collections::BTreeMap;

use toml::de::DeTable;
use toml::{Table, Value};

use super::placeholders::unknown_parameter;

/// The keys in which a value must not be substituted as text, because it would then be parsed as code or placeholders.
const TEMPLATES: [&str; 5] = ["command", "script", "env", "stdout", "out-name"];

type Params = BTreeMap<String, String>;

/// Removes the parameters from the table of the file `text`, and substitutes them in its plain settings. An error starts
/// with its key.
pub(super) fn apply(table: &mut Table, text: &str, overrides: &[(String, String)]) -> Result<Params, String> {
    let mut params = match table.remove("params") {
        None => Params::new(),
        Some(Value::Table(defaults)) => read(defaults, text)?,
        Some(_) => return Err("params: use a table of names and default values".into()),
    };
    for (name, value) in overrides {
        let unknown = format!("params: --param {name} {}", unknown_parameter(&params));
        params.get_mut(name).ok_or(unknown)?.clone_from(value);
    }
    if !params.is_empty() {
        substitute_table(table, &params, &TEMPLATES)?;
    }
    Ok(params)
}

fn read(defaults: Table, text: &str) -> Result<Params, String> {
    let document = DeTable::parse(text).ok();
    // The version 1.10 is not the number 1.1.
    let spelling =
        |name: &str| text.get(document.as_ref()?.get_ref().get("params")?.get_ref().get(name)?.span());
    let parameter = |(name, value): (String, Value)| {
        let is_valid = name.starts_with(|it: char| it.is_ascii_alphabetic())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || matches!(it, '_' | '-'));
        let value = match value {
            _ if !is_valid => {
                Err("a name starts with an ASCII letter, and has only letters, digits, '_' and '-'")
            }
            Value::String(text) => Ok(text),
            Value::Integer(number) => Ok(number.to_string()),
            Value::Boolean(flag) => Ok(flag.to_string()),
            Value::Array(_) | Value::Table(_) => Err("a parameter is one string, number or boolean"),
            _ => spelling(&name).map(str::to_owned).ok_or("write the value as a string"),
        };
        value.map_err(|problem| format!("params.{name}: {problem}")).map(|value| (name, value))
    };
    defaults.into_iter().map(parameter).collect()
}

fn substitute_table(table: &mut Table, params: &Params, skipped: &[&str]) -> Result<(), String> {
    let mut entries = table.iter_mut().filter(|(key, _)| !skipped.contains(&key.as_str()));
    entries.try_for_each(|(key, value)| match value {
        Value::Table(inner) => {
            // A step may have the name of a key.
            let holds_steps = key == "steps" && !skipped.is_empty();
            let skipped = if holds_steps { &[][..] } else { &TEMPLATES };
            substitute_table(inner, params, skipped).map_err(|error| format!("{key}.{error}"))
        }
        value => substitute(value, params).map_err(|error| format!("{key}: {error}")),
    })
}

fn substitute(value: &mut Value, params: &Params) -> Result<(), String> {
    if let Value::Array(values) = value {
        return values.iter_mut().try_for_each(|value| substitute(value, params));
    }
    let Value::String(text) = value else { return Ok(()) };
    let (mut done, mut rest) = (String::new(), text.as_str());
    while let Some((before, tail)) = rest.split_once("{params.")
        && let Some((name, after)) = tail.split_once('}')
    {
        let value =
            params.get(name).ok_or_else(|| format!("{{params.{name}}} {}", unknown_parameter(params)))?;
        (done, rest) = (done + before + value, after);
    }
    *text = done + rest;
    Ok(())
}
