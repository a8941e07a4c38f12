//! Prepares a batch whose input files or results are objects in S3.

use std::env;

use phalanx_batch::internal::{S3Files, S3Input, S3Url, Status, Totals};
use phalanx_jobs::internal::SecretRef;
use phalanx_jobs::items::Word;

use super::aws_profile::KEY_VARIABLES;
pub use super::aws_profile::profile_from_environment;
use super::part::Part;
use crate::form::{BatchForm, FormError};

/// The name of the secret with the keys, unless the batch names another one.
const DEFAULT_SECRET: &str = "s3";

/// Returns why a batch or step has failed before any item ran, if its buckets or its listing are the reason. A retry repeats those.
pub fn listing_failure(status: &Status) -> Option<&str> {
    let Totals { succeeded, failed, failures, .. } = &status.totals;
    let has_not_started = status.spec.has_listing() && succeeded + failed == 0;
    if has_not_started { failures.first().map(|group| &*group.message) } else { None }
}

/// Adds the settings for S3 to all parts, if one has objects as its items, or the form has a URL for the results.
///
/// `runs_here` says whether the workers have the environment of this process.
pub(super) fn attach(parts: &mut [Part], form: &BatchForm, runs_here: bool) -> Result<(), FormError> {
    let output = form.out.as_deref().map(str::parse::<S3Url>).transpose();
    let output = output.map_err(|problem| FormError::new("out", problem))?;
    let inputs = || parts.iter().filter_map(|part| part.source.objects.as_ref());

    let key = match (inputs().next(), &output, &form.s3_secret) {
        (None, None, None) => return Ok(()),
        (None, None, Some(_)) => {
            return Err(FormError::new("s3-secret", "needs an s3:// URL in `each` or `out`"));
        }
        (Some(_), ..) => "each",
        (None, Some(_), _) => "out",
    };
    if form.open {
        return Err(FormError::new(
            key,
            "a queue cannot use an s3:// URL: submit a batch, or a schedule with --cache",
        ));
    }
    if form.local.in_place {
        return Err(FormError::new("in-place", "cannot be combined with an s3:// URL"));
    }
    if inputs().any(|input| Some(&input.url) == output.as_ref()) {
        return Err(FormError::new("out", "is the prefix of the inputs, so results would replace them"));
    }

    for step in parts.iter().filter_map(|part| part.spec.step.as_ref()) {
        if let Some(output) = &output
            && let Some(input) = inputs().find(|input| input.url.is_in_directory(output, &step.name))
        {
            let problem = format!(
                "the results of step {} could replace the inputs in {}: rename the step",
                step.name, input.url
            );
            return Err(FormError::new("out", problem));
        }
    }

    let keys = SecretRef::new("S3", form.s3_secret.as_deref().unwrap_or(DEFAULT_SECRET));
    let keys = keys.map_err(|problem| FormError::new("s3-secret", problem))?;
    for part in parts {
        let input =
            part.source.objects.clone().map(|input| S3Input { is_scheduled: form.every.is_some(), ..input });
        let files = S3Files { keys: keys.clone(), input, output: output.clone() };
        part.spec.fields.set(&files).map_err(|error| FormError::new(key, error))?;

        if runs_here && part.spec.inheritance().other_variables {
            hide_keys(part).map_err(|error| FormError::new(key, error))?;
        }
    }
    Ok(())
}

/// Overrides the keys that the items would inherit, unless the batch passes them.
fn hide_keys(part: &mut Part) -> Result<(), phalanx_batch::BatchError> {
    let secrets = part.spec.secrets.clone();
    let is_inherited =
        |name: &&str| env::var_os(name).is_some() && secrets.iter().all(|it| it.variable() != *name);

    part.edit_command(|command| {
        for name in KEY_VARIABLES.into_iter().filter(is_inherited) {
            command.environment.entry(name.to_owned()).or_insert(Word(Vec::new()));
        }
    })
}
