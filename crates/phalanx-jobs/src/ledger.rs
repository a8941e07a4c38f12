//! A worker's record of its resources, and of what its tasks and batch items use.
//!
//! Each resource is a pool of equal slots: one per named device, or a single slot for a plain amount. A need
//! takes whole slots, and its remainder goes into the fullest slot that fits it. So fractions pack, and a
//! fraction never spans two devices.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use async_channel::{Receiver, Sender};
use phalanx_base::sorted::{SortedMap, SortedSet};
use phalanx_base::{Resources, ResourcesError};
use serde::{Deserialize, Serialize};

use crate::extensions::Extension;

const DEVICES_MAX: usize = 1_024;
/// The size of a device's slot, in thousandths like all amounts here.
const DEVICE: u64 = 1_000;

/// The format number that begins an encoded reservation.
const FORMAT: u8 = 1;

/// A resource, the ID of a device if it has any, and an amount. Slot indexes would not survive a reconfiguration.
type EncodedShare<'a> = (&'a str, Option<&'a str>, u64);

/// The start extension with the resources that a task reserves.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Needs(pub(crate) Resources);

impl Extension for Needs {
    const TAG: u16 = 5;
    const IS_CRITICAL: bool = true;
}

/// The start extension with the maximum number of tasks that the worker may run, including the new one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TasksMax(pub(crate) u32);

impl Extension for TasksMax {
    const TAG: u16 = 6;
    const IS_CRITICAL: bool = false;
}

/// The resources of a worker, and how much of them its tasks and batch items have reserved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ResourceUsage {
    /// All resources of the worker.
    pub total: Resources,
    /// The reserved amounts.
    pub used: Resources,
    /// The number of running batch items and of results that are not recorded yet.
    pub items: u64,
}

/// A handle to a worker's ledger. Cheap to clone. It does no I/O and reads no clock.
#[derive(Debug, Clone, Default)]
pub struct Ledger(Arc<Shared>);

/// Resources that are in use until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    ledger: Ledger,
    shares: Vec<(String, Shares)>,
    is_task: bool,
}

/// Slot indexes, each with the amount that is taken from the slot.
type Shares = Vec<(usize, u64)>;

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    released: Wakeup,
    items_changed: Wakeup,
}

#[derive(Debug)]
struct Wakeup(Sender<()>, Receiver<()>);

#[derive(Debug, Default)]
struct State {
    pools: SortedMap<String, Pool>,
    /// The needs of a refused task, which batch items must leave free.
    held: Resources,
    items: usize,
    item_changes: u64,
    stop_deadline: Option<Instant>,
}

#[derive(Debug)]
struct Pool {
    /// The ID of each slot's device. Empty for a plain amount.
    devices: Vec<String>,
    slot_size: u64,
    used: Vec<u64>,
    /// The part of `used` that belongs to tasks rather than to batch items.
    used_by_tasks: Vec<u64>,
}

impl Default for Wakeup {
    fn default() -> Self {
        let (sender, receiver) = async_channel::bounded(1);
        Self(sender, receiver)
    }
}

impl Wakeup {
    fn wake(&self) {
        // A full channel already holds a wakeup.
        let _ = self.0.try_send(());
    }

    async fn wait(&self) {
        // The channel never closes, because `self` has both ends.
        let _ = self.1.recv().await;
    }
}

impl Pool {
    fn new(amount: u64, devices: Vec<String>) -> Self {
        let (slot_size, slots) = if devices.is_empty() { (amount, 1) } else { (DEVICE, devices.len()) };
        Self { devices, slot_size, used: vec![0; slots], used_by_tasks: vec![0; slots] }
    }

    fn total(&self) -> u64 {
        self.slot_size * self.used.len() as u64
    }

    /// Chooses the slots for `need`, given the amounts in `used`.
    fn allocate(&self, used: &[u64], need: u64) -> Option<Shares> {
        let whole = usize::try_from(need.checked_div(self.slot_size)?).ok()?;
        let empty = (0..used.len()).filter(|slot| used[*slot] == 0);
        let mut shares: Shares = empty.take(whole).map(|slot| (slot, self.slot_size)).collect();
        if shares.len() < whole {
            return None;
        }
        let rest = need % self.slot_size;
        if rest > 0 {
            let is_taken = |slot: usize| shares.iter().any(|(taken, _)| *taken == slot);
            let fitting =
                (0..used.len()).filter(|slot| self.slot_size - used[*slot] >= rest && !is_taken(*slot));
            let fullest = fitting.min_by_key(|slot| self.slot_size - used[*slot])?;
            shares.push((fullest, rest));
        }
        Some(shares)
    }

    /// Returns whether `held` would still fit after taking `shares`.
    fn leaves(&self, shares: &[(usize, u64)], held: u64) -> bool {
        let mut used = self.used.clone();
        for (slot, amount) in shares.iter() {
            used[*slot] += amount;
        }
        self.allocate(&used, held).is_some()
    }
}

fn nonzero(resources: &Resources) -> impl Iterator<Item = (&str, u64)> {
    resources.thousandths().filter(|(_, amount)| *amount > 0)
}

impl Ledger {
    /// Creates the ledger of a worker that has `total`. A whole number of GPUs gets the IDs 0, 1 and so on.
    #[must_use]
    #[allow(clippy::needless_pass_by_value, reason = "callers build the total for the ledger")]
    pub fn new(total: Resources) -> Self {
        let pool = |(name, amount): (&str, u64)| {
            let count = usize::try_from(amount / DEVICE).unwrap_or(usize::MAX);
            let is_numbered = name == "gpu" && amount.is_multiple_of(DEVICE) && count <= DEVICES_MAX;
            let devices = (0..if is_numbered { count } else { 0 }).map(|id| id.to_string()).collect();
            (name.to_owned(), Pool::new(amount, devices))
        };
        let ledger = Self::default();
        ledger.state().pools = nonzero(&total).map(pool).collect();
        ledger
    }

    /// Creates the ledger of a worker that has `amounts` and the named `devices`, which replace amounts of the
    /// same name.
    ///
    /// # Errors
    /// Fails if a name, an amount or a device ID is invalid.
    pub fn with_devices(
        amounts: Resources,
        devices: BTreeMap<String, Vec<String>>,
    ) -> Result<Self, ResourcesError> {
        let total = devices.iter().fold(amounts, |total, (name, ids)| total.with(name, ids.len() as f64));
        total.check()?;
        let ledger = Self::new(total);
        for (name, ids) in devices.into_iter().filter(|(_, ids)| !ids.is_empty()) {
            let is_valid = |id: &&String| {
                (1..=128).contains(&id.len()) && id.chars().all(|c| c.is_ascii_graphic() && c != ',')
            };
            if ids.len() > DEVICES_MAX
                || ids.iter().filter(is_valid).collect::<SortedSet<_>>().len() < ids.len()
            {
                return Err(ResourcesError::Devices(name));
            }
            ledger.state().pools.insert(name, Pool::new(0, ids));
        }
        Ok(ledger)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn amounts(&self, amount: impl Fn(&Pool) -> u64) -> Resources {
        let state = self.state();
        state
            .pools
            .iter()
            .fold(Resources::new(), |all, (name, pool)| all.with_thousandths(name, amount(pool)))
    }

    /// Returns all resources of the worker.
    #[must_use]
    pub fn total(&self) -> Resources {
        self.amounts(Pool::total)
    }

    /// Returns the resources that are not reserved. [`reserve`](Self::reserve) can still fail, if they are
    /// scattered over devices or held for a task.
    #[must_use]
    pub fn free(&self) -> Resources {
        self.amounts(|pool| pool.total() - pool.used.iter().sum::<u64>())
    }

    pub(crate) fn usage(&self) -> ResourceUsage {
        let used = self.amounts(|pool| pool.used.iter().sum());
        ResourceUsage { total: self.total(), used, items: self.items().0 as u64 }
    }

    /// Reserves `needs` for a batch item, or returns `None` if they do not fit now.
    #[must_use]
    pub fn reserve(&self, needs: &Resources) -> Option<Reservation> {
        self.take(&mut self.state(), needs, false)
    }

    /// Reserves `needs` for a task, which may also use held resources and those of its `predecessor`. A success
    /// empties that reservation in the same step, so that no batch item can come in between.
    pub(crate) fn reserve_for_task(
        &self,
        needs: &Resources,
        predecessor: Option<&mut Reservation>,
    ) -> Option<Reservation> {
        let mut state = self.state();
        let Some(predecessor) = predecessor else { return self.take(&mut state, needs, true) };
        state.apply(&predecessor.shares, true, |used, amount| *used -= amount);
        let reservation = self.take(&mut state, needs, true);
        match reservation {
            Some(_) => predecessor.shares.clear(),
            None => state.apply(&predecessor.shares, true, |used, amount| *used += amount),
        }
        reservation
    }

    /// Repeats a task's reservation from an earlier process. The task already runs, so if the worker has fewer resources
    /// now, the task gets what is left of them. Returns `None` unless `encoded` is from [`Reservation::encode`].
    pub(crate) fn restore(&self, encoded: &[u8]) -> Option<Reservation> {
        let (FORMAT, stored) = postcard::from_bytes::<(u8, Vec<EncodedShare<'_>>)>(encoded).ok()? else {
            return None;
        };
        let mut state = self.state();
        let mut shares = SortedMap::<String, Shares>::new();
        for (name, device, amount) in stored {
            let Some(pool) = state.pools.get_mut(name) else { continue };
            let slot = pool.devices.iter().position(|id| Some(id.as_str()) == device);
            let Some(slot) = slot.or(pool.devices.is_empty().then_some(0)) else { continue };
            let amount = amount.min(pool.slot_size - pool.used[slot]);
            pool.used[slot] += amount;
            pool.used_by_tasks[slot] += amount;
            shares.entry(name.to_owned()).or_default().push((slot, amount));
        }
        Some(Reservation { ledger: self.clone(), shares: shares.into_iter().collect(), is_task: true })
    }

    fn take(&self, state: &mut State, needs: &Resources, is_task: bool) -> Option<Reservation> {
        let mut all = Vec::new();
        for (name, need) in nonzero(needs) {
            let pool = state.pools.get(name)?;
            let shares = pool.allocate(&pool.used, need)?;
            let held = nonzero(&state.held).find(|(held, _)| *held == name && !is_task);
            if held.is_some_and(|(_, held)| !pool.leaves(&shares, held)) {
                return None;
            }
            all.push((name.to_owned(), shares));
        }
        state.apply(&all, is_task, |used, amount| *used += amount);
        Some(Reservation { ledger: self.clone(), shares: all, is_task })
    }

    /// Returns whether `needs` would fit if no batch item ran.
    pub(crate) fn fits_without_items(&self, needs: &Resources) -> bool {
        let state = self.state();
        nonzero(needs).all(|(name, need)| {
            state.pools.get(name).is_some_and(|pool| pool.allocate(&pool.used_by_tasks, need).is_some())
        })
    }

    /// Keeps batch items from taking what a refused task needs, until [`end_hold`](Self::end_hold). Returns
    /// `false`, and holds nothing new, if another task's needs are held or if other tasks are in the way.
    pub(crate) fn hold(&self, needs: &Resources) -> bool {
        let fits_without_items = self.fits_without_items(needs);
        let mut state = self.state();
        let is_held = fits_without_items && (state.held.is_empty() || state.held == *needs);
        if is_held {
            state.held = needs.clone();
        }
        is_held
    }

    pub(crate) fn holds(&self, needs: &Resources) -> bool {
        self.state().held == *needs
    }

    pub(crate) fn end_hold(&self) {
        self.state().held = Resources::new();
        self.0.released.wake();
    }

    /// Waits until a reservation has been dropped, or a hold has ended, since the last call returned. Only one
    /// task may wait. Cancellation safe.
    pub async fn released(&self) {
        self.0.released.wait().await;
    }

    /// Sets the number of running batch items and unrecorded results. They count as tasks for drains and
    /// scale-down.
    pub fn set_items(&self, count: usize) {
        let mut state = self.state();
        let before = std::mem::replace(&mut state.items, count);
        state.item_changes += u64::from(before != count);
        drop(state);
        if (before == 0) != (count == 0) {
            self.0.items_changed.wake();
        }
    }

    /// Sets the time by which the items of a stopping worker must end, and wakes the caller of [`released`](Self::released).
    pub(crate) fn set_stop_deadline(&self, deadline: Option<Instant>) {
        self.state().stop_deadline = deadline;
        self.0.released.wake();
    }

    /// Returns the time by which batch items must end, if the worker is stopping or has stopped.
    #[must_use]
    pub fn stop_deadline(&self) -> Option<Instant> {
        self.state().stop_deadline
    }

    /// Returns the number of items, and how often it has changed.
    pub(crate) fn items(&self) -> (usize, u64) {
        let state = self.state();
        (state.items, state.item_changes)
    }

    /// Waits until the number of items has changed from or to zero. Cancellation safe.
    pub(crate) async fn items_changed(&self) {
        self.0.items_changed.wait().await;
    }
}

impl State {
    fn apply(&mut self, all: &[(String, Shares)], is_task: bool, change: impl Fn(&mut u64, u64)) {
        for (name, shares) in all {
            let Some(pool) = self.pools.get_mut(name) else { continue };
            for &(slot, amount) in shares {
                change(&mut pool.used[slot], amount);
                if is_task {
                    change(&mut pool.used_by_tasks[slot], amount);
                }
            }
        }
    }
}

impl Reservation {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let state = self.ledger.state();
        let mut stored = Vec::<EncodedShare<'_>>::new();
        for (name, shares) in &self.shares {
            let device = |slot: usize| Some(state.pools.get(name)?.devices.get(slot)?.as_str());
            stored.extend(shares.iter().map(|&(slot, amount)| (name.as_str(), device(slot), amount)));
        }
        postcard::to_vec(&(FORMAT, stored)).expect("names and numbers always encode")
    }

    /// Returns what must be free besides this reservation for `needs` to fit. A fraction of a device does not count
    /// toward a larger need, because the rest might become free on another device.
    pub(crate) fn shortfall(&self, needs: &Resources) -> Resources {
        let state = self.ledger.state();
        nonzero(needs).fold(Resources::new(), |all, (name, need)| {
            let shares = self.shares.iter().filter(|(own, _)| own == name).flat_map(|(_, shares)| shares);
            let own: u64 = shares.map(|(_, amount)| amount).sum();
            let is_split = state.pools.get(name).is_some_and(|pool| pool.devices.len() > 1);
            let usable = if is_split { own - own % DEVICE } else { own };
            if need > own { all.with_thousandths(name, need - usable) } else { all }
        })
    }

    /// Returns the environment variables that name the reserved devices, such as `CUDA_VISIBLE_DEVICES`.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        let state = self.ledger.state();
        let mut variables = Vec::new();
        for (name, shares) in &self.shares {
            let Some(pool) = state.pools.get(name).filter(|pool| !pool.devices.is_empty()) else { continue };
            let ids: Vec<&str> = shares.iter().map(|(slot, _)| pool.devices[*slot].as_str()).collect();
            if name == "gpu" {
                variables.push(("CUDA_VISIBLE_DEVICES".to_owned(), ids.join(",")));
            }
            let name = name.to_ascii_uppercase().replace('-', "_");
            variables.push((format!("PHALANX_RESOURCE_{name}"), ids.join(",")));
        }
        variables
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.ledger.state().apply(&self.shares, self.is_task, |used, amount| *used -= amount);
        self.ledger.0.released.wake();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    fn resources(text: &str) -> Resources {
        text.parse().unwrap()
    }

    #[test]
    fn restored_reservation_has_the_same_devices_after_a_reconfiguration() {
        let ledger = |cores, ids: [&str; 2]| {
            Ledger::with_devices(resources(cores), [("gpu".into(), ids.map(Into::into).into())].into())
                .unwrap()
        };
        let before = ledger("cores=4", ["a", "b"]).reserve(&resources("cores=3,gpu=1")).unwrap();
        assert_eq!(before.encode(), b"\x01\x02\x05cores\x00\xb8\x17\x03gpu\x01\x01a\xe8\x07");
        let smaller = ledger("cores=2", ["b", "a"]);
        let after = smaller.restore(&before.encode()).unwrap();
        assert_eq!(
            (after.environment(), smaller.usage().used),
            (before.environment(), resources("cores=2,gpu=1"))
        );
        drop(after);
        assert!(smaller.free() == smaller.total() && smaller.restore(&[]).is_none());
    }

    fn gpus(reservation: &Reservation) -> String {
        reservation.environment().first().map(|(_, ids)| ids.clone()).unwrap_or_default()
    }

    #[test]
    fn fractions_pack_on_one_device() {
        let ledger = Ledger::new(resources("gpu=3"));
        let taken = ["gpu=0.5", "gpu=0.75", "gpu=0.25", "gpu=1.25"]
            .map(|needs| ledger.reserve(&resources(needs)).unwrap());
        assert_eq!(taken.each_ref().map(gpus), ["0", "1", "1", "2,0"]);
        assert!(ledger.reserve(&resources("gpu=0.5")).is_none());
        assert!(ledger.released().now_or_never().is_none());
        drop(taken);
        assert_eq!((ledger.released().now_or_never(), ledger.free()), (Some(()), resources("gpu=3")));
    }

    #[test]
    fn named_devices_are_validated_and_exported() {
        let ledger = |ids: &[&str]| {
            let ids = ids.iter().map(|id| (*id).to_owned()).collect();
            Ledger::with_devices(resources("usb-port=9"), [("usb-port".to_owned(), ids)].into())
        };
        let reservation = ledger(&["a", "b"]).unwrap().reserve(&resources("usb-port=2")).unwrap();
        assert_eq!(reservation.environment(), [("PHALANX_RESOURCE_USB_PORT".to_owned(), "a,b".to_owned())]);
        assert!(ledger(&[]).unwrap().total().is_empty());
        assert!([&["a", "a"][..], &["a,b"], &[""], &["a\0"]].into_iter().all(|ids| ledger(ids).is_err()));
    }

    #[test]
    fn a_hold_keeps_freed_resources_from_items_only() {
        let ledger = Ledger::new(resources("cores=3"));
        let one = resources("cores=1");
        let two = resources("cores=2");
        let mut items: Vec<_> = std::iter::from_fn(|| ledger.reserve(&one)).collect();
        assert!(ledger.hold(&two) && !ledger.hold(&one));
        items.truncate(1);
        assert!(ledger.reserve(&one).is_none());
        items.clear();
        let item = ledger.reserve(&one);
        let task = ledger.reserve_for_task(&two, None);
        assert!(item.is_some() && task.is_some());
        ledger.end_hold();
        assert!(!ledger.hold(&two), "items are not the obstacle");
    }

    #[test]
    fn shortfall_counts_only_whole_devices() {
        let own = Ledger::new(resources("cores=4,gpu=3")).reserve(&resources("cores=1.5,gpu=1.5")).unwrap();
        assert_eq!(own.shortfall(&resources("cores=2,gpu=2")), resources("cores=0.5,gpu=1"));
        assert!(own.shortfall(&resources("cores=1,gpu=1.5")).is_empty());
    }

    proptest! {
        #[test]
        fn nothing_is_overbooked_or_leaked(
            steps in prop::collection::vec((0..5_u64, 0..9_u64, any::<bool>(), 0..12_usize), 0..60),
        ) {
            let total = resources("cores=2,gpu=3");
            let ledger = Ledger::new(total.clone());
            let mut taken = Vec::<(Reservation, u64, u64)>::new();
            for (cores, gpu, is_task, dropped) in steps {
                let cores = cores * 250;
                let gpu = gpu * 250;
                let needs = Resources::new().with_thousandths("cores", cores).with_thousandths("gpu", gpu);
                let before = ledger.free();
                let reservation = ledger.take(&mut ledger.state(), &needs, is_task);
                match reservation {
                    Some(reservation) => taken.push((reservation, cores, gpu)),
                    None => prop_assert!(ledger.free() == before && (gpu > 0 || before.fits(&needs) == 0)),
                }
                if dropped < taken.len() {
                    taken.remove(dropped);
                }
                let mut devices = BTreeMap::<String, u64>::new();
                for (reservation, _, gpu) in taken.iter().filter(|(_, _, gpu)| *gpu > 0) {
                    let mut left = *gpu;
                    for id in gpus(reservation).split(',') {
                        *devices.entry(id.to_owned()).or_default() += left.min(DEVICE);
                        left -= left.min(DEVICE);
                    }
                    prop_assert_eq!(left, 0);
                }
                let cores: u64 = taken.iter().map(|(_, cores, _)| cores).sum();
                prop_assert!(cores <= 2_000 && devices.values().all(|used| *used <= DEVICE));
                let used = Resources::new().with_thousandths("cores", cores);
                prop_assert_eq!(ledger.usage().used, used.with_thousandths("gpu", devices.values().sum()));
            }
            taken.clear();
            prop_assert_eq!(ledger.free(), total);
        }
    }
}
