//! Handlers that list, describe and change jobs.

use phalanx::{Control, JobChangeError, JobName};

use crate::job::change_failure;
use crate::page::{Page, next_page};
use crate::{JobDetails, JobLine, Reply};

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
        None => Reply::Failed(change_failure(&JobChangeError::NotFound(name))),
    }
}

pub(super) async fn remove(control: &Control, name: &JobName) -> Reply {
    match control.jobs().remove(name).await {
        Ok(()) => Reply::Done,
        Err(error) => Reply::Failed(change_failure(&error)),
    }
}
