//! Handlers that list, describe and change jobs.

use phalanx::{Control, JobChangeError, JobName, JobSpec};

use crate::job::JobRequest;
use crate::message::ReplyV2;
use crate::page::{Page, next_page};
use crate::{FailureKind, JobDetails, JobLine, Reply};

/// Lists all jobs, one reply per page.
pub(super) async fn list(control: &Control) -> Vec<Reply> {
    let mut lines = Vec::new();
    for job in control.jobs().list().await {
        lines.push(JobLine { status: control.jobs().state(&job).await.to_string(), ..JobLine::from(&job) });
    }
    let (mut jobs, mut pages) = (lines.into_iter().peekable(), Vec::new());
    loop {
        let Page { items: jobs, more } = next_page(&mut jobs);
        pages.push(Reply::Jobs { jobs, more });
        if !more {
            return pages;
        }
    }
}

pub(super) async fn describe(control: &Control, name: JobName) -> Reply {
    match control.jobs().job(&name).await {
        Some(job) => {
            let status = control.jobs().state(&job).await.to_string();
            Reply::Job(Box::new(JobDetails { status, ..job.into() }))
        }
        None => refused(&JobChangeError::NotFound(name)),
    }
}

pub(super) async fn apply(control: &Control, spec: JobSpec) -> Reply {
    match control.jobs().apply(spec).await {
        Ok(spec) => Reply::Applied(Box::new(spec)),
        Err(error) => refused(&error),
    }
}

pub(super) async fn remove(control: &Control, name: &JobName) -> Reply {
    match control.jobs().remove(name).await {
        Ok(()) => Reply::Done,
        Err(error) => refused(&error),
    }
}

pub(super) async fn handle(control: &Control, name: &JobName, request: JobRequest) -> Result<ReplyV2, Reply> {
    let (jobs, changed) = (control.jobs(), |spec| ReplyV2::JobChanged(Box::new(spec)));
    let result = match request {
        JobRequest::UpdateState => match jobs.job(name).await {
            Some(job) => Ok(ReplyV2::UpdateState(jobs.update_state(&job).await)),
            None => Err(JobChangeError::NotFound(name.clone())),
        },
        JobRequest::Retry => jobs.retry(name).await.map(changed),
        JobRequest::Restart => jobs.restart(name).await.map(changed),
    };
    result.map_err(|error| refused(&error))
}

fn refused(error: &JobChangeError) -> Reply {
    match error {
        JobChangeError::NotFound(_) => {
            Reply::failed(FailureKind::NotFound, format!("{error}: list the jobs with `phalanx job ls`"))
        }
        _ => Reply::failed(FailureKind::Refused, error.to_string()),
    }
}
