//! Performs the supervisor's actions as the store and the workers would, and checks that each action is
//! legal.

use bytes::Bytes;
use phalanx_base::{Generation, NodeId};
use phalanx_supervision::{
    Action, EndKind, Found, InstanceRecord, InstanceState, Listing, StartFailure, StartFailureKind, Tag,
    TaskName,
};

use super::{Outcome, Worker, World};

impl World {
    pub(super) fn perform(&mut self, action: Action) {
        match action {
            Action::Record(_) | Action::Forget(_) if self.holds_records => self.held.push_back(action),
            Action::Record(_) | Action::Forget(_) => self.persist(action),
            Action::Start { tag, node, generation, body, .. } => {
                self.bodies.insert(tag.clone(), body);
                self.start(&tag, &node, generation);
            }
            Action::Stop { tag, node, task, .. } => self.stop(&tag, &node, &task),
            Action::List { node, listing, .. } => self.list(&node, listing),
        }
    }

    pub(super) fn persist(&mut self, action: Action) {
        match action {
            Action::Record(record) => self.write(*record),
            Action::Forget(record) => self.forget(&record),
            _ => {}
        }
    }

    fn forget(&mut self, record: &InstanceRecord) {
        let name = (record.job.clone(), record.instance.clone());
        let is_instance = |tag: &Tag| tag.instance == record.instance;
        let running = self.running(false);
        assert!(
            !running.iter().any(|(tag, _)| is_instance(tag)),
            "a record was deleted while its task is running: {running:?}"
        );
        self.started.remove(&name);
        self.backoffs.remove(&name);
        self.ended.retain(|tag, _| !is_instance(tag));
        self.records.remove(&name);
    }

    fn write(&mut self, record: InstanceRecord) {
        assert!(record.ended.len() <= InstanceRecord::HISTORY_MAX);
        for ended in &record.ended {
            let tag = Tag { attempt: ended.attempt, ..record.tag() };
            let before = *self.ended.entry(tag.clone()).or_insert(ended.state);
            assert_eq!(before, ended.state, "the terminal state of {tag} changed");
        }
        let tag = record.tag();
        if let Some(before) = self.ended.get(&tag) {
            assert_eq!(*before, record.state, "{tag} changed state after it ended");
        }
        let (job, instance, revision) = (record.job.clone(), record.instance.clone(), record.revision);
        if record.end().is_some_and(|end| end.was_asked) {
            // The attempt that was backing off has been withdrawn.
            self.backoffs.remove(&(job.clone(), instance.clone()));
        }
        let before = self.records.insert((job.clone(), instance.clone()), record);
        if let Some(before) = before {
            assert!(before.revision < revision && before.attempt <= tag.attempt, "{tag}: {before:?}");
        }
        self.supervisor.handle_recorded(self.now, &job, &instance, revision);
    }

    fn start(&mut self, tag: &Tag, node: &NodeId, generation: Generation) {
        let name = (tag.job.clone(), tag.instance.clone());
        let record = &self.records[&name];
        // A new supervisor repeats the start of an attempt whose state it does not know.
        let is_recorded = matches!(record.state, InstanceState::Starting | InstanceState::Unknown)
            && record.place.as_ref().is_some_and(|place| place.node == *node);
        assert!(is_recorded && record.tag() == *tag, "{tag} was started before its record was durable");
        assert!(
            self.may_replace || !record.replaces_lost,
            "{tag} replaces a lost attempt while replacement is not allowed"
        );
        if let Some(before) = self.started.insert(name.clone(), tag.attempt) {
            let is_repeated = before == tag.attempt && record.state == InstanceState::Unknown;
            assert!(before < tag.attempt || is_repeated, "{tag} starts after attempt {before}");
        }
        if let Some((until, version)) = self.backoffs.get(&name) {
            let is_new = self.spec.task_version > *version;
            assert!(is_new || self.now >= *until, "{tag} starts {:?} too early", *until - self.now);
        }
        self.starts.push((self.now, tag.clone(), node.clone()));
        let outcome = self.outcomes.pop_front().unwrap_or(Outcome::Runs);
        let task = TaskName(Bytes::from(self.tasks_made.to_be_bytes().to_vec()));
        self.tasks_made += 1;
        let reaches = |worker: &&mut Worker| worker.is_connected && worker.generation == generation.as_u64();
        let refused = |kind| StartFailure { kind, reason: "injected by the test".into() };
        let is_superseded =
            |worker: &Worker| worker.latest.get(&name).is_some_and(|latest| *latest >= tag.attempt);
        let is_earlier = |own: &Tag| own.instance == tag.instance;
        let answer = match (self.workers.get_mut(node).filter(reaches), outcome) {
            (None, Outcome::Runs | Outcome::Refused) | (_, Outcome::Refused) => {
                Err(refused(StartFailureKind::Refused))
            }
            (None, _) | (_, Outcome::RequestLost) => Err(refused(StartFailureKind::InDoubt)),
            (Some(worker), _) if is_superseded(worker) => Err(refused(StartFailureKind::Superseded)),
            (Some(worker), _) if worker.tasks.values().any(&is_earlier) => {
                // The worker stops the earlier attempt before it starts this one.
                let earlier: Vec<_> = worker.tasks.extract_if(.., |_, own| is_earlier(own)).collect();
                worker.latest.insert(name.clone(), tag.attempt);
                worker.tasks.insert(task.clone(), tag.clone());
                for (_, earlier) in earlier {
                    self.report_end(&earlier, node, EndKind::Killed);
                }
                Ok(task)
            }
            (Some(worker), Outcome::Runs) => {
                worker.latest.insert(name.clone(), tag.attempt);
                worker.tasks.insert(task.clone(), tag.clone());
                Ok(task)
            }
            (Some(worker), Outcome::ResponseLost) => {
                worker.latest.insert(name.clone(), tag.attempt);
                worker.tasks.insert(task, tag.clone());
                Err(refused(StartFailureKind::InDoubt))
            }
        };
        self.supervisor.handle_start_answered(self.now, tag, node, answer);
    }

    fn stop(&mut self, tag: &Tag, node: &NodeId, task: &TaskName) {
        let Some(worker) = self.workers.get_mut(node).filter(|worker| worker.is_connected) else { return };
        if !self.obeys_stops {
            return;
        }
        let kind = if worker.tasks.remove(task).is_some() { self.stopped_as } else { EndKind::Lost };
        self.report_end(tag, node, kind);
    }

    fn list(&mut self, node: &NodeId, listing: u64) {
        let worker = self.workers.get(node).filter(|worker| worker.is_connected && self.answers_listings);
        let answer = worker.map(|worker| Listing {
            generation: Generation::from_u64(worker.generation),
            tasks: worker
                .tasks
                .iter()
                .map(|(task, tag)| Found { tag: tag.clone(), task: task.clone(), end: None })
                .collect(),
        });
        self.supervisor.handle_listing(self.now, node, listing, answer);
    }
}
