//! Specs and records round-trip through their encoding, stay within their size limits, and never make a
//! supervisor panic.

use std::time::Duration;

use bytes::Bytes;
use phalanx_base::{Generation, fields};
use phalanx_placement::{Metric, Ranking};
use phalanx_supervision::{
    Attempt, Count, EndedAttempt, InstanceName, InstanceRecord, InstanceState, JobSpec, LostPolicy, Place,
    TaskName,
};
use proptest::prelude::*;

use crate::common::{World, class, id, spec};

fn state() -> impl Strategy<Value = InstanceState> {
    use InstanceState::{Failed, Killed, Lost, Pending, Running, Starting, Stopping, Succeeded, Unknown};
    prop::sample::select(vec![Pending, Starting, Running, Stopping, Succeeded, Failed, Killed, Lost, Unknown])
}

fn ended() -> impl Strategy<Value = EndedAttempt> {
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    (any::<u64>(), any::<u64>(), state(), flags, "[a-z]{0,300}", prop::collection::vec("[a-z]{0,99}", 0..60))
        .prop_map(|(attempt, task_version, state, (was_asked, counts, may_run), reason, last_lines)| {
            EndedAttempt {
                attempt: Attempt(attempt),
                task_version,
                node: may_run.then(|| id("a")),
                state,
                was_asked,
                counts,
                may_run,
                reason,
                last_lines,
            }
        })
}

/// Generates arbitrary records, including invalid combinations of state and history.
fn record() -> impl Strategy<Value = InstanceRecord> {
    let name = prop_oneof![(0..5_u32).prop_map(InstanceName::Index), Just(InstanceName::Node(id("a")))];
    let place = prop::option::of((any::<bool>(), 0..3_u64, prop::option::of(0..300_usize)));
    let numbers = (any::<u64>(), any::<u64>(), any::<u64>(), any::<u32>(), any::<bool>());
    (name, numbers, state(), place, prop::collection::vec(ended(), 0..7)).prop_map(
        |(instance, (attempt, revision, task_version, failures, replaces_lost), state, place, ended)| {
            let place = place.map(|(is_a, generation, task)| Place {
                node: id(if is_a { "a" } else { "z" }),
                generation: Generation::from_u64(generation),
                task: task.map(|length| TaskName(Bytes::from(vec![1; length]))),
            });
            let job = "web".parse().unwrap();
            InstanceRecord {
                job,
                instance,
                attempt: Attempt(attempt),
                revision,
                state,
                task_version,
                place,
                failures,
                replaces_lost,
                ended,
            }
        },
    )
}

fn any_spec() -> impl Strategy<Value = JobSpec> {
    let count = prop_oneof![(0..9_u32).prop_map(Count::Exactly), Just(Count::PerNode)];
    let lost = prop_oneof![
        Just(LostPolicy::Keep),
        (0..99_u64).prop_map(|after| LostPolicy::StopAfter(Duration::from_secs(after)))
    ];
    let body = prop::collection::vec(any::<u8>(), 0..99);
    (count, lost, body, any::<bool>(), any::<bool>()).prop_map(|(count, on_lost, body, stopped, spreads)| {
        let mut job = JobSpec { on_lost, stopped, body: body.into(), ..spec(count) };
        if spreads {
            job.preferences = phalanx_placement::Preferences::new(Ranking::Pack(Metric::Cpu))
                .spread_over("rack".parse().unwrap(), Some(2))
                .unwrap();
        }
        job.requirements.used_max_percent.insert(Metric::Memory, 80);
        job
    })
}

proptest! {
    #[test]
    fn specs_and_records_round_trip(job in any_spec(), record in record()) {
        let bytes = postcard::to_vec(&job).unwrap();
        prop_assert_eq!(postcard::from_bytes::<JobSpec>(&bytes), Ok(job));
        let bytes = postcard::to_vec(&record).unwrap();
        prop_assert_eq!(postcard::from_bytes::<InstanceRecord>(&bytes), Ok(record));
    }

    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), job in any_spec(), cut in any::<usize>()) {
        let _ = postcard::from_bytes::<InstanceRecord>(&bytes);
        if let Ok(job) = postcard::from_bytes::<JobSpec>(&bytes) {
            let _ = job.check();
        }
        let mut corrupted = postcard::to_vec(&job).unwrap();
        let index = cut % corrupted.len();
        corrupted[index] ^= 1 << (cut % 8);
        if let Ok(job) = postcard::from_bytes::<JobSpec>(&corrupted) {
            let _ = job.check();
        }
    }

    #[test]
    fn supervisor_accepts_any_record_and_limits_its_size(job in any_spec(), record in record()) {
        let mut world = World::new(&["a"], JobSpec { count: Count::Exactly(0), ..spec(Count::Exactly(0)) });
        let job = job.after(&world.spec);
        let instance = record.instance.clone();
        world.supervisor.handle_job(world.now, job, [record]).unwrap();
        let name = world.spec.name.clone();
        for _ in 0..9 {
            while world.supervisor.poll_action().is_some() {}
            if let Some(at) = world.supervisor.poll_timeout() {
                world.now = world.now.max(at);
                world.supervisor.handle_timeout(world.now);
            }
            let view = world.supervisor.job(&name).unwrap();
            for record in view.records().filter(|record| record.instance == instance) {
                let length = postcard::to_vec(record).unwrap().len();
                prop_assert!(length < 16 << 10, "{length}");
            }
        }
        prop_assert!(world.spec.class == class());
    }
}

#[test]
fn ownership_fields_are_stable() {
    let plain = spec(Count::Exactly(1));
    let owned = plain.clone().with_owner(Some("u".to_owned())).with_shared(true);
    let trailer = vec![1, 0, 8, 1, 0, 2, 1, b'u', 2, 0, 0];
    let bytes = [fields::encode(&plain).unwrap(), trailer].concat();

    assert_eq!(fields::encode(&owned).unwrap(), bytes);
    assert_eq!(fields::decode(&bytes), Ok(owned));
}
