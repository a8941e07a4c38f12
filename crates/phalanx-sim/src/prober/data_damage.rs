//! Damages the workers' data disks in rounds, and checks reads, lists and repair meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx::{DataError, DataPolicy, DataSet, SetName};
use phalanx_base::Role;
use phalanx_data::{ObjectName, PartOf, ReplicaState, ShardHealth};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::network::Effect;
use crate::properties::name;
use crate::world::random::stream;

const SET: &str = "phalanx-sim-damage";

const WRITES_PER_ROUND: usize = 6;

/// How long a worker is cut off: long enough for the writes that it missed to expire.
const CUT_OFF_FOR: Duration = Duration::from_secs(15);

/// How long a worker is down while its disk is changed.
const DOWN_FOR: Duration = Duration::from_secs(1);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const REPAIRED_WITHIN: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    /// Flips a byte in, or truncates, all but one replica of some objects.
    Objects,
    Emptied,
    RolledBack,
    IndexTruncated,
    IndexFlipped,
}

struct Prober {
    cluster: Cluster,
    set: SetName,
    random: fastrand::Rng,
    acknowledged: Vec<ObjectName>,
}

fn content(name: &ObjectName) -> Vec<u8> {
    name.as_str().repeat(8).into_bytes()
}

/// Injects each kind of disk damage in turn, and waits for the repair after each. Stops when the simulation's
/// fault period ends, or when the cluster fails to repair some damage.
pub(crate) async fn damage_disks(cluster: Cluster) {
    let (set, random) =
        (SetName::new(SET).expect("the set name is valid"), stream(cluster.world.seed, "disk damage"));
    cluster.formed().await;
    while cluster.any_control().data_sets().create(&set, DataPolicy::default()).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let mut prober = Prober { cluster: cluster.clone(), set, random, acknowledged: Vec::new() };
    let mut kinds =
        [Damage::Objects, Damage::Emptied, Damage::RolledBack, Damage::IndexTruncated, Damage::IndexFlipped];
    prober.random.shuffle(&mut kinds);
    prober.write().await;
    let mut is_repaired = prober.await_repair(None).await;
    for damage in kinds.into_iter().cycle() {
        let Some(_work) = cluster.operators.begin_operation().await.filter(|_| is_repaired) else { return };
        match damage {
            Damage::Objects => prober.damage_objects().await,
            _ => prober.damage_disk(damage).await,
        }
        is_repaired = prober.await_repair(Some(damage)).await;
    }
}

impl Prober {
    /// Returns a handle to the set on a random control node.
    fn data(&mut self) -> DataSet {
        let control = self
            .random
            .choice(self.cluster.running_controls())
            .expect("at least one control node should be running");
        control.data_sets().set(&self.set)
    }

    fn names(&self, role: Role) -> Vec<String> {
        let machines = self.cluster.world.machines.iter().filter(|(_, machine)| machine.role == role);
        machines.map(|(name, _)| name.clone()).collect()
    }

    async fn write(&mut self) {
        for _ in 0..WRITES_PER_ROUND {
            let name = ObjectName::new(&self.cluster.number().to_string()).expect("a number is a valid name");
            if let Ok(Ok(_)) = timeout(REQUEST_TIMEOUT, self.data().put(name.as_str(), content(&name))).await
            {
                self.acknowledged.push(name);
            }
        }
    }

    /// Returns the workers that should hold a replica of the shard.
    fn holders(&self, shard: &PartOf) -> Vec<String> {
        let known = self.cluster.any_control().data_sets().known(&self.set);
        known
            .iter()
            .flat_map(|known| known.orders(shard.part).places.present)
            .map(|it| it.to_string())
            .collect()
    }

    async fn damage_objects(&mut self) {
        self.write().await;
        if !self.await_repair(None).await {
            return;
        }
        let servers = self.cluster.world.data_servers();
        for name in self.newest() {
            let shard = PartOf::holding(&self.set, &name);
            let mut holders = self.holders(&shard);
            self.random.shuffle(&mut holders);
            for worker in holders.iter().skip(1) {
                let injected = servers[worker].depot().inject_damage(&shard, &name, self.random.bool());
                assert!(matches!(injected, Ok(true)), "{worker} has no {name} to damage: {injected:?}");
            }
        }
        self.check_reads().await;
    }

    /// Makes one worker miss some writes, then damages the disk of another worker that acknowledged them.
    async fn damage_disk(&mut self, damage: Damage) {
        let (cluster, mut workers) = (self.cluster.clone(), self.names(Role::Worker));
        self.random.shuffle(&mut workers);
        let [lagging, victim, witness, ..] = workers.as_slice() else {
            panic!("damaged disks need three workers")
        };
        let disks = cluster.world.data_disks().expect("the workers store data");
        let controls = self.names(Role::Control);
        let cut_off = |worker: &String| Fault::Network {
            effect: Effect::Cut,
            from: vec![worker.clone()],
            to: controls.clone(),
            both_ways: true,
        };
        let snapshot = disks.snapshot(victim);
        tokio::join!(biased; cluster.during(cut_off(lagging), CUT_OFF_FOR), async {
            sleep(POLL_INTERVAL).await;
            self.write().await;
        });
        // A replica store can detect that it was emptied, so that case is also tested with the only other
        // replica unreachable. The store cannot detect a rollback, so the other replica stays reachable then.
        if damage == Damage::Emptied {
            cluster.fault(cut_off(witness), 2 * CUT_OFF_FOR);
        }
        let crash = Fault::Crash { node: victim.clone(), silent: false, wipe: false };
        tokio::join!(biased; cluster.during(crash, DOWN_FOR), async {
            sleep(DOWN_FOR / 2).await;
            disks.tamper(victim, |bytes| match damage {
                Damage::RolledBack => *bytes = snapshot,
                Damage::IndexTruncated => bytes.truncate(self.random.usize(..=bytes.len() / 2)),
                Damage::IndexFlipped => {
                    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
                    for at in (0..8).filter_map(|_| self.random.choice(&used)) {
                        bytes[*at] ^= 0x10;
                    }
                }
                Damage::Emptied | Damage::Objects => bytes.clear(),
            });
        });
    }

    fn newest(&self) -> Vec<ObjectName> {
        self.acknowledged.iter().rev().take(WRITES_PER_ROUND).cloned().collect()
    }

    /// Reads the newest objects. A read may fail, but must not return wrong bytes or report an acknowledged
    /// object as not found.
    async fn check_reads(&mut self) {
        let data = self.data();
        for name in self.newest() {
            match timeout(REQUEST_TIMEOUT, data.get(name.as_str())).await {
                Ok(Ok(read)) if read != content(&name) => {
                    self.cluster.history().violated(
                        name::DATA_INTACT,
                        format!("reading {name} returned the wrong bytes: {read:?}"),
                    );
                }
                Ok(Err(DataError::NotFound(_))) => {
                    self.cluster.history().violated(
                        name::DATA_INTACT,
                        format!("the acknowledged object {name} was reported as not found"),
                    );
                }
                _ => {}
            }
        }
    }

    /// Returns the names of all objects in the set, or `None` if listing fails.
    async fn list(data: DataSet) -> Option<BTreeSet<ObjectName>> {
        let (mut listing, mut names) = (data.list("").await.ok()?, BTreeSet::new());
        while let Some(object) = listing.try_next().await.ok()? {
            names.insert(object.name);
        }
        Some(names)
    }

    /// Checks that a listing contains every acknowledged object. Returns whether the listing succeeded.
    async fn check_list(&mut self) -> bool {
        let Ok(Some(listed)) = timeout(REQUEST_TIMEOUT, Self::list(self.data())).await else { return false };
        if let Some(lacking) = self.acknowledged.iter().find(|name| !listed.contains(*name)) {
            self.cluster.history().violated(
                name::LIST_COMPLETE,
                format!("the listing omits the acknowledged object {lacking}"),
            );
        }
        true
    }

    /// Lists and reads until every replica is intact again. Returns whether that happened in time.
    async fn await_repair(&mut self, damage: Option<Damage>) -> bool {
        let limit = self.cluster.elapsed() + REPAIRED_WITHIN;
        loop {
            let is_listed = self.check_list().await;
            self.check_reads().await;
            let defect = self.defect().await.or_else(|| (!is_listed).then(|| "lists fail".to_owned()));
            let Some(defect) = defect else { return true };
            if self.cluster.elapsed() >= limit {
                self.cluster.history().violated(name::DAMAGE_REPAIRED, format!("after {damage:?}: {defect}"));
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes a replica that is not intact, if there is one.
    async fn defect(&self) -> Option<String> {
        let health = match self.cluster.any_control().data_sets().health(&self.set).await {
            Ok(health) => health,
            Err(error) => return Some(error.to_string()),
        };
        let is_defective = |shard: &&ShardHealth| {
            shard.complete_replicas() < usize::from(health.policy.copies)
                || shard.replicas.iter().any(|replica| replica.state != Some(ReplicaState::InSync))
        };
        let mut defect = health.shards.iter().find(is_defective).map(|shard| format!("{shard:?}"));
        if defect.is_some() {
            return defect;
        }
        // The background scrub needs a thread, which a simulation lacks, so read every replica instead.
        let servers = self.cluster.world.data_servers();
        for name in &self.acknowledged {
            let shard = PartOf::holding(&self.set, name);
            for worker in self.holders(&shard) {
                let found = servers[&worker].depot().get(&shard, name);
                if !matches!(&found, Ok(Some(found)) if found.content.as_deref() == Some(&content(name))) {
                    defect = Some(format!("{worker} stores {found:?} for {name}"));
                }
            }
        }
        defect
    }
}
