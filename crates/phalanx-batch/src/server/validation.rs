//! The limits on the specs and items that clients send.

use std::ops::RangeInclusive;
use std::time::Duration;

use phalanx_data::SetName;
use phalanx_jobs::CLASS_NAME_BYTES_MAX;
use phalanx_placement::Selector;

use crate::model::error::{BatchError, BatchErrorKind};
use crate::model::pipeline::{STEPS_MAX, is_step_name};
use crate::model::revision::{RetryPolicy, memory_of};
use crate::model::{ITEM_BYTES_MAX, Items, PAGE_BYTES_MAX, Spec, encoded_len, is_name_character};

const NAME_BYTES_MAX: usize = 128;
const COLUMNS_BYTES_MAX: usize = 16 << 10;
const RETRIES_MAX: u32 = 1_000;
const LEASES: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_secs(24 * 3_600);
const TIME_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

fn require(holds: bool, problem: impl std::fmt::Display) -> Result<(), BatchError> {
    if holds { Ok(()) } else { Err(BatchError::invalid(problem)) }
}

fn check_size(what: &str, bytes: usize, max: usize) -> Result<(), BatchError> {
    require(bytes <= max, format_args!("the size of {what} is {bytes} bytes, and the limit is {max}"))
}

/// Drops the list of uploads from a spec that has trees, and would be too large with it.
pub(super) fn fit(spec: Box<Spec>) -> Box<Spec> {
    (encoded_len(&spec) > PAGE_BYTES_MAX).then(|| spec.without_upload_list()).flatten().map_or(spec, Box::new)
}

pub(super) fn check_spec(spec: &Spec) -> Result<(), BatchError> {
    spec.fields.check().map_err(|error| {
        BatchError::new(BatchErrorKind::Unsupported, format!("{error}; upgrade the control node"))
    })?;
    let (name, class) = (spec.group_name(), &spec.class);
    if let Some(step) = &spec.step {
        let is_valid = step.upstream().chain([&step.name]).all(|name| is_step_name(name))
            && step.count.max(step.after.len()) <= STEPS_MAX
            && step.position < step.count
            && step.inputs.is_none()
            && spec.joined_steps().iter().all(|name| step.after.contains(name))
            && spec.name == step.batch_name();
        require(is_valid, "the step's name or its place in the pipeline is invalid")?;
    }
    require(spec.step.is_some() || !spec.is_temporary(), "only a step of a pipeline can be temporary")?;
    let has_inputs = spec.step.as_ref().is_some_and(|step| !step.after.is_empty());
    require(
        has_inputs || !spec.command().is_some_and(|command| command.reads_inputs()),
        "only a pipeline's step with `after` has {inputs}",
    )?;
    check_size("the batch's name", name.len(), NAME_BYTES_MAX)?;
    require(
        name.chars().all(is_name_character) && name.chars().any(|character| character != '.'),
        format_args!("{name:?} is not a valid batch name; use ASCII letters, digits, '.', '_' and '-'"),
    )?;
    check_size("the class name", class.name.len(), CLASS_NAME_BYTES_MAX)?;
    require(
        !class.name.is_empty() && !class.name.starts_with("phalanx."),
        format_args!("{:?} is not a class that can run items", class.name),
    )?;
    check_size("the batch's command and list of uploads", encoded_len(spec), PAGE_BYTES_MAX)?;
    check_size("the column names", encoded_len(&spec.columns), COLUMNS_BYTES_MAX)?;
    phalanx_jobs::internal::SecretRef::check_count(&spec.used_secrets()).map_err(BatchError::invalid)?;
    require(
        !spec.has_route_conflict(),
        "the batch's other settings conflict with its s3:// URLs or its listed directory",
    )?;
    spec.check_retention()?;
    spec.cache_conflict().map_or(Ok(()), |problem| Err(BatchError::invalid(problem)))?;
    spec.needs.check().map_err(BatchError::invalid)?;
    require(spec.retries <= RETRIES_MAX, format_args!("an item may have at most {RETRIES_MAX} retries"))?;
    check_retry_policy(spec)?;
    require(spec.max_running != Some(0), "max-running must be at least 1")?;
    require(spec.max_failures != Some(0), "max-failures must be at least 1")?;
    for (what, time) in [("the timeout", spec.timeout), ("lost-after", Some(spec.lost_after))] {
        let is_valid = time.is_none_or(|time| !time.is_zero() && time <= TIME_MAX);
        require(is_valid, format_args!("{what} must be more than zero, and at most 365 days"))?;
    }
    require(
        !spec.has::<crate::model::options::KillWhenLost>() || spec.lost_after.as_secs() >= 10,
        "kill-when-lost needs a lost-after of at least 10s",
    )?;
    require(
        spec.lease.is_none_or(|lease| LEASES.contains(&lease) && spec.step.is_none()),
        "a lease must be between 5 seconds and one day, and a pipeline cannot have one",
    )?;
    let invalid =
        |what, error: &dyn std::fmt::Display| BatchError::invalid(format!("invalid {what}: {error}"));
    spec.selector.parse::<Selector>().map_err(|error| invalid("selector", &error))?;
    spec.data_set.as_deref().map(SetName::new).transpose().map_err(|error| invalid("data set", &error))?;
    Ok(())
}

fn check_retry_policy(spec: &Spec) -> Result<(), BatchError> {
    let (RetryPolicy { delay, max_memory }, memory) = (spec.retry_policy(), memory_of(&spec.needs));
    require(delay <= TIME_MAX, "retry-delay must be at most 365 days")?;
    require(
        max_memory == 0 || (1..=max_memory).contains(&memory),
        "max-memory limits how far an item's memory doubles; set memory too, and to no more than max-memory",
    )
}

pub(super) fn check_items(spec: &Spec, items: &Items) -> Result<(), BatchError> {
    let check_values = |count: usize| {
        let expected = spec.values.unwrap_or(count);
        require(
            count == expected,
            format_args!(
                "the number of values in an item is {count}, but this batch takes {expected}; to set the number \
                 for an empty queue, name its columns when you submit it"
            ),
        )
    };
    let layout = spec.layout();
    let check_files = |has_list: bool| {
        let problem =
            "the batch has file columns: add its items with `phalanx batch add`, which sends their files";
        require(has_list || layout.file_columns.is_empty(), problem)
    };
    match items {
        Items::Range { .. } => check_values(1).and(check_files(false))?,
        Items::List(items) => items.iter().try_for_each(|item| {
            check_values(item.values.len())?;
            check_files(layout.file_list(item).is_some())?;
            layout.check_name(0, item).map_err(BatchError::invalid)?;
            check_size("an item", encoded_len(item), ITEM_BYTES_MAX)
        })?,
    }
    check_size("the items of one request", encoded_len(items), PAGE_BYTES_MAX)
}
