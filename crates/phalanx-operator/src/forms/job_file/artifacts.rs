//! The key `artifacts` of a job file. The CLI replaces local paths with references before the file is parsed.

use phalanx::JobSpec;
use phalanx_commands::text::Section;
use phalanx_jobs::items::artifact::{ARTIFACTS_MAX, Artifact, SEPARATOR};
use toml::Value;

const KEY: &str = "artifacts";

pub(super) fn read(section: &mut Section) -> Vec<Artifact> {
    let values = match section.take(KEY) {
        None => Vec::new(),
        Some(Value::Array(values)) => values,
        Some(value) => vec![value],
    };
    if values.len() > ARTIFACTS_MAX {
        section.add_error(KEY, format!("a job may have at most {ARTIFACTS_MAX}: name a directory instead"));
    }
    let (references, local): (Vec<_>, Vec<_>) =
        values.iter().partition(|value| value.as_str().is_some_and(|text| text.contains(SEPARATOR)));
    if !local.is_empty() {
        section.add_error(
            KEY,
            "only `phalanx job apply` can upload local files: use that command, or the references that \
             `phalanx job show` prints afterwards",
        );
    }
    references.into_iter().filter_map(|value| section.read(KEY, value)).collect()
}

pub(super) fn artifacts_of(spec: &JobSpec) -> Vec<Artifact> {
    Artifact::find_all(&spec.body)
}
