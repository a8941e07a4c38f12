//! Runs each batch item in its own container.

pub(super) mod archive;
mod archive_reader;
mod files;
mod wrapper;

use std::future::pending;
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};

use bollard::Docker as Api;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::query_parameters::StartContainerOptions;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use phalanx_base::sorted::SortedMap;
use phalanx_jobs::items::{
    BatchId, Cause, ItemEnd, ItemFailure, ItemRun, Launcher, STOP_GRACE, StopListener,
};
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use self::archive::{Archive, DIRECTORY};
use self::wrapper::Image;
use super::cleanup::RemovalGuard;
use super::control::{ContainerControl, Output, attach};
use super::daemon::to_docker_error;
use super::error::DockerError;
use super::handler::Shared;
use super::policy::Permit;
use super::run::{Mount, MountSource, Run};
use super::watchdog::Watchdog;
use super::{gpus, images};
use crate::items::{
    Cache, Capture, Collected, FIRST_SAMPLE, GRACE, ITEM_BYTES_MAX, Invocation, Share, Template,
    before_start, lock, not_started, thread_limits,
};
use crate::output::Stream;

/// The smallest memory limit that the daemon accepts.
const MEMORY_BYTES_MIN: u64 = 6 << 20;

/// The [`Launcher`] of the Docker class.
#[derive(Debug)]
pub(super) struct ContainerLauncher {
    shared: Arc<Shared>,
    batches: Mutex<SortedMap<BatchId, Arc<Batch>>>,
    cache: Arc<Cache>,
    /// The directory for input and output that do not fit in memory.
    spools: Arc<Path>,
}

#[derive(Debug)]
struct Batch {
    template: Template,
    image: OnceCell<Image>,
}

fn decode(template: &[u8], cache: &Arc<Cache>) -> Result<Template, String> {
    let template = Template::decode(template, ITEM_BYTES_MAX, cache)?;
    match template.command.image.is_some() && template.command.pool.is_none() {
        true => Ok(template),
        false => Err("a batch of the class `docker` needs an image, and cannot use a pool".to_owned()),
    }
}

fn mounts(share: &Share) -> impl Iterator<Item = Mount> {
    share.paths.0.iter().map(|path| {
        let source = MountSource::Host(share.path.join(path).to_string_lossy().into_owned());
        Mount { source, target: format!("{DIRECTORY}/{}", path.display()), read_only: true }
    })
}

fn interrupted(error: Error) -> ItemFailure {
    ItemFailure::new(Cause::Aborted, &to_docker_error(error).to_string())
}

impl ContainerLauncher {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let (owner, user) = (&shared.owner, rustix::process::geteuid().as_raw());
        let hash = blake3::hash(format!("{user}/{}/{}", owner.cluster, owner.worker).as_bytes());
        let path = shared.policy.cache_parent.join(format!(".phalanx-cache-{:.16}", hash.to_hex().as_str()));
        let cache = Cache::open(std::path::absolute(&path).unwrap_or(path), None);
        Self { shared, cache, batches: Mutex::default(), spools: std::env::temp_dir().into() }
    }

    fn batches(&self) -> MutexGuard<'_, SortedMap<BatchId, Arc<Batch>>> {
        lock(&self.batches)
    }

    fn batch(&self, run: &ItemRun) -> Result<Arc<Batch>, String> {
        let mut batches = self.batches();
        if let Some(batch) = batches.get(&run.batch).filter(|it| it.template.files.trees == run.uploads) {
            return Ok(batch.clone());
        }
        let mut batch = Batch { template: decode(&run.template, &self.cache)?, image: OnceCell::new() };
        batch.template.files.trees.clone_from(&run.uploads);
        let batch = Arc::new(batch);
        batches.insert(run.batch, batch.clone());
        Ok(batch)
    }

    async fn read_image(&self, api: &Api, run: &Run, permit: &Permit) -> Result<Image, DockerError> {
        let shared = &self.shared;
        let registered = shared.tasks.register_item(shared.container_name());
        let removal = RemovalGuard::new(api, &registered.container, false, &shared.runtime);
        let labels = shared.owner.labels("image of a batch", false);
        shared.create(api, &registered.container, run.clone(), permit, labels).await?;
        let image = Image::read(api, &registered.container).await;
        removal.remove_exited().await;
        image.map_err(to_docker_error)
    }

    /// Describes an invocation as a container task would, and checks it against the policy.
    fn permit(&self, template: &Template, invocation: &Invocation) -> Result<(Run, Permit), DockerError> {
        let text = |bytes: &Vec<u8>| {
            let invalid =
                |_| DockerError::Invalid("the Docker API accepts only arguments in UTF-8".to_owned());
            String::from_utf8(bytes.clone()).map_err(invalid)
        };
        let command = &template.command;
        let mut run = Run::new(command.image.as_deref().unwrap_or_default());
        run.folder = Some(command.directory.as_deref().unwrap_or(DIRECTORY).to_owned());
        if !invocation.words.is_empty() {
            run.command = Some(invocation.words.iter().map(text).collect::<Result<_, _>>()?);
        }
        for (name, value) in &invocation.environment {
            run.environment.insert(name.clone(), text(value)?);
        }
        self.shared.policy.check(&run).map(|permit| (run, permit))
    }

    async fn attempt(&self, item: &ItemRun) -> Result<ItemEnd, ItemFailure> {
        let batch = self.batch(item).map_err(not_started)?;
        let (shared, template) = (&self.shared, &batch.template);
        let invocation = template.expand(item, DIRECTORY.as_bytes())?;
        let (mut run, mut permit) = self.permit(template, &invocation).map_err(not_started)?;
        let _secret_files = shared.add_secrets(&item.secrets, &mut run, &mut permit).map_err(not_started)?;
        let requires_memory_limit = permit.limits.memory_bytes.is_some();
        let need = item.needs.get("memory").filter(|bytes| *bytes > 0.0);
        let need = need.map(|bytes| MEMORY_BYTES_MIN.max(bytes as u64));
        permit.limits.memory_bytes = permit.limits.memory_bytes.into_iter().chain(need).min();
        let api = shared.api().await.map_err(not_started)?;
        images::ensure(None, api, &shared.policy, &permit, run.pull).await.map_err(not_started)?;
        let image = batch.image.get_or_try_init(|| Box::pin(self.read_image(api, &run, &permit)));
        let image = image.await.map_err(not_started)?;
        run.environment.extend(thread_limits(item, |name| image.variables.contains(name)));
        permit.gpus = gpus::reserved(&item.devices);
        let is_wrapped = image.wrap(&mut run);
        let share = Box::pin(template.share(item)).await.map_err(before_start)?;
        permit.mounts.extend(share.as_deref().into_iter().flat_map(mounts));

        let registered = shared.tasks.register_item(shared.container_name());
        let container = &registered.container;
        let removal = RemovalGuard::new(api, container, false, &shared.runtime);
        let labels = shared.owner.labels(&format!("batch {} item {}", item.batch, item.index + 1), false);
        let mut created =
            Box::pin(shared.create(api, container, run, &permit, labels)).await.map_err(not_started)?;
        // A need is a limit only where the daemon can enforce one.
        created.warnings.retain(|warning| requires_memory_limit || !warning.contains("memory limit"));
        super::handler::check_limits(&created.warnings).map_err(not_started)?;
        let archive = Archive::new(share.as_deref());
        let modified = archive.modified;
        let copying = archive.copy_item((api, container), (template, &invocation), item, &self.spools);
        Box::pin(copying).await.map_err(before_start)?;
        let failed = |error| not_started(to_docker_error(error));
        let output = attach(api, container).await.map_err(failed)?;
        let mut watchdog = Watchdog::new(None, item.timeout);
        watchdog.start(&shared.policy.socket, container).await.map_err(not_started)?;
        let stop = item.stop.listen();
        api.start_container(container, None::<StartContainerOptions>).await.map_err(failed)?;

        let control = ContainerControl::new(api, container, None);
        let mut capture = Capture::new(self.spools.clone(), invocation.stdout_file.clone(), ITEM_BYTES_MAX);
        let mut watched = tokio::select! {
            biased;
            never = watchdog.follow() => match never {},
            watched = Box::pin(watch((&control, is_wrapped), output, &mut capture, item, stop)) => watched,
        };
        if let Some(share) = share {
            watched = watched.and(share.check(None).await);
        }
        let staged = (template, &invocation, modified);
        let files = Box::pin(self.collect(&control, watched, &mut capture, staged, item)).await;
        removal.remove_exited().await;
        capture.finish(files, item).await
    }

    /// Stores the files of a container that has ended. The staged files have the time `modified`.
    async fn collect(
        &self,
        ContainerControl { api, container, .. }: &ContainerControl,
        watched: Result<(), ItemFailure>,
        capture: &mut Capture,
        (template, invocation, modified): (&Template, &Invocation, u64),
        item: &ItemRun,
    ) -> Result<Collected, ItemFailure> {
        let collect = |limit| files::collect(api, container, item, &self.spools, limit);
        if let Err(failure) = watched {
            capture.salvage(&failure, collect).await;
            return Err(failure);
        }
        let mut files = collect(ITEM_BYTES_MAX).await?;
        wrapper::take_report(&mut files, capture)?;
        files.omit_prepared(&invocation.directories);
        if !files.has_data() {
            let leftover = files::leftover(api, container, (template, invocation), modified).await?;
            capture.explain_empty_result(template, &files, leftover.as_deref());
        }
        Ok(files)
    }
}

/// Collects a container's output until it has exited or must be removed.
async fn watch(
    (control, is_wrapped): (&ContainerControl, bool),
    output: Output,
    capture: &mut Capture,
    item: &ItemRun,
    mut stop: StopListener,
) -> Result<(), ItemFailure> {
    capture.publish(item);
    {
        let mut ending = pin!(async { tokio::try_join!(read(output, capture), exited(control)) });
        let expiry = async {
            match item.timeout {
                Some(limit) => sleep(limit).await,
                None => pending().await,
            }
        };
        let stopped = tokio::select! {
            biased;
            ended = &mut ending => ended.map(|_| None)?,
            () = stop.requested() => Some((STOP_GRACE, ItemFailure::new(Cause::Cancelled, ""))),
            never = measure(control, item) => match never {},
            () = expiry => Some((GRACE, ItemFailure::timeout(item.timeout.unwrap_or_default()))),
        };
        if let Some((grace, failure)) = stopped {
            let terminated = async {
                match is_wrapped {
                    true => drop(wrapper::terminate(&control.api, &control.container).await),
                    false => drop(control.kill(&control.stop_signal).await),
                }
                ending.await
            };
            if timeout(grace, terminated).await.is_err() {
                let _ = timeout(GRACE, control.kill("SIGKILL")).await;
            }
            return Err(failure);
        }
    }
    let state = control.state().await.map_err(interrupted)?;
    match state.exit_code.filter(|_| state.running != Some(true)) {
        Some(_) if state.oom_killed == Some(true) => Err(capture.failure(Cause::OutOfMemory)),
        Some(0) => Ok(()),
        Some(code) => Err(capture.failure(Cause::Exit(code as i32))),
        None => {
            Err(ItemFailure::new(Cause::Aborted, "the Docker daemon did not report the container's exit"))
        }
    }
}

/// Samples a container's usage at growing intervals. The daemon has no numbers after the exit.
async fn measure(control: &ContainerControl, item: &ItemRun) -> ! {
    let mut interval = FIRST_SAMPLE * 5;
    loop {
        sleep(interval).await;
        interval = (interval + FIRST_SAMPLE).min(FIRST_SAMPLE * 50);
        if let Some(sample) = super::exec::sample(&control.api, &control.container).await {
            let usage = &mut item.probe.lock().usage;
            usage.cpu_us = Some(sample.cpu.as_micros() as u64);
            usage.peak_memory = usage.peak_memory.max(Some(sample.memory_bytes));
        }
    }
}

async fn read(mut output: Output, capture: &mut Capture) -> Result<(), ItemFailure> {
    while let Some(piece) = output.next().await {
        match piece.map_err(interrupted)? {
            LogOutput::StdErr { message } => capture.write(Stream::Stderr, &message).await?,
            piece => capture.write(Stream::Stdout, &piece.into_bytes()).await?,
        }
    }
    Ok(())
}

/// Waits for the container's exit. Fails if the daemon is lost, because output may then be missing.
async fn exited(control: &ContainerControl) -> Result<(), ItemFailure> {
    loop {
        match control.exit().next().await {
            Some(Err(Error::RequestTimeoutError)) => {}
            Some(Ok(_) | Err(Error::DockerContainerWaitError { .. })) | None => return Ok(()),
            Some(Err(error)) => return Err(interrupted(error)),
        }
    }
}

impl Launcher for ContainerLauncher {
    fn check(&self, template: &Bytes) -> Result<(), String> {
        let template = decode(template, &self.cache)?;
        self.permit(&template, &template.sample()).map(drop).map_err(|error| error.to_string())
    }

    fn takes_secrets(&self) -> bool {
        true
    }

    fn fetches_inputs(&self) -> bool {
        true
    }

    fn items_max(&self) -> Option<usize> {
        Some(self.shared.policy.containers_max as usize)
    }

    fn run(self: Arc<Self>, run: ItemRun) -> BoxFuture<'static, ItemEnd> {
        Box::pin(async move { Box::pin(self.attempt(&run)).await.unwrap_or_else(ItemEnd::from) })
    }

    fn release(&self, batch: BatchId) {
        self.batches().remove(&batch);
    }
}
