//! Tests a user-defined job class under faults, using only the documented API. The class models a bank: no
//! account may be credited twice whatever happens to the nodes, and tasks count banknotes and emit an event
//! for each.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use phalanx::{
    CallError, CallOptions, EventContext, EventHandler, JobClass, JobHandler, Nothing, RequestContext,
    TaskContext, TaskError,
};
use phalanx_sim as sim;
use phalanx_sim::{Cluster, Fault, Faults, Sim};

/// The period in which faults are injected.
const FAULT_TIME: Duration = Duration::from_secs(30);

/// The number of banknotes that a task of the test's banking job class counts. The task counts one per
/// second.
const NOTES: u64 = 20;

/// The bank's job class.
struct Banking;

impl JobClass for Banking {
    const NAME: &'static str = "banking";
    const VERSION: u32 = 1;
    /// The number of the account to credit.
    type Request = u64;
    type Reply = u64;
    /// The number of banknotes to count.
    type Task = u64;
    type Output = u64;
    type Command = Nothing;
    type CommandReply = Nothing;
    /// The value of a banknote that was counted.
    type Event = u64;
    type Error = String;
}

/// The bank's state, which outlives every node like an external database.
#[derive(Default)]
struct Vault {
    credits: BTreeMap<u64, u64>,
    /// One pair for each task whose events were all handled: the sum of its event values, and the output that
    /// the task returned.
    counted: Vec<(u64, u64)>,
}

#[derive(Clone, Default)]
struct Bank(Arc<Mutex<Vault>>);

impl Bank {
    fn credits_of(&self, account: u64) -> u64 {
        self.0.lock().unwrap().credits.get(&account).copied().unwrap_or_default()
    }
}

impl JobHandler<Banking> for Bank {
    async fn request(&self, _: RequestContext, account: u64) -> Result<u64, String> {
        // Sleep before and after the credit, so that a crash can occur on either side of it.
        tokio::time::sleep(Duration::from_millis(50)).await;
        *self.0.lock().unwrap().credits.entry(account).or_default() += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
        Ok(account)
    }

    async fn task(&self, cx: TaskContext<Banking>, notes: u64) -> Result<u64, String> {
        for note in 1..=notes {
            tokio::time::sleep(Duration::from_secs(1)).await;
            cx.emit(note).await.map_err(|error| error.to_string())?;
        }
        Ok(notes * (notes + 1) / 2)
    }
}

impl EventHandler<Banking> for Bank {
    type State = u64;

    async fn event(&self, _: &EventContext, sum: &mut u64, note: u64) {
        *sum += note;
    }

    async fn gap(&self, _: &EventContext, sum: &mut u64, missing: RangeInclusive<u64>) {
        // A banknote's value equals its sequence number, so the sum of the lost events is known. Stop at
        // `NOTES`, because the range of lost events has no upper bound if the task itself was lost.
        *sum += missing.take_while(|note| *note <= NOTES).sum::<u64>();
    }

    async fn ended(&self, _: &EventContext, sum: &mut u64, end: Result<u64, TaskError<String>>) {
        if let Ok(output) = end {
            self.0.lock().unwrap().counted.push((*sum, output));
        }
    }
}

fn bank_of(bank: &Bank) -> Sim {
    let (clerks, tellers) = (bank.clone(), bank.clone());
    sim::cluster()
        .controls(3)
        .workers(3)
        .fault_time(FAULT_TIME)
        .worker(move |builder, _| builder.job::<Banking>(clerks.clone()))
        .control(move |builder, _| builder.events::<Banking>(tellers.clone()))
}

/// Credits one new account after another until the faults end. Returns the number of confirmed credits.
async fn credit_accounts(cluster: &Cluster, bank: &Bank) -> usize {
    let mut answered = 0;
    for account in 0.. {
        if cluster.elapsed() >= FAULT_TIME {
            break;
        }
        let worker = format!("worker-{}", 1 + account % 3).parse::<phalanx::NodeId>().unwrap();
        let options = CallOptions { deadline: Duration::from_secs(3), ..CallOptions::default() };
        let credited = cluster.any_control().worker(&worker).with(options).request::<Banking>(account).await;
        match credited {
            Ok(reply) => {
                assert_eq!((reply, bank.credits_of(account)), (account, 1));
                answered += 1;
            }
            Err(CallError::NotExecuted(_)) => assert_eq!(bank.credits_of(account), 0, "account {account}"),
            Err(CallError::Aborted(_) | CallError::Unknown(_)) => {}
            Err(CallError::Failed(error)) => panic!("the handler never fails, but returned: {error}"),
        }
        cluster.sleep(Duration::from_millis(200)).await;
    }
    answered
}

fn assert_credited_at_most_once(bank: &Bank) {
    let twice: Vec<u64> =
        bank.0.lock().unwrap().credits.iter().filter(|(_, n)| **n > 1).map(|(a, _)| *a).collect();
    assert_eq!(twice, [0; 0], "these accounts were credited more than once");
}

#[test]
fn no_account_is_credited_twice_under_faults() {
    let bank = Bank::default();
    let faults = Faults::all().episodes_per_minute(8.0);
    bank_of(&bank).seeds(3).faults(faults).run(async |cluster| {
        // Reset the vault, which all seeds share.
        *bank.0.lock().unwrap() = Vault::default();
        let answered = credit_accounts(&cluster, &bank).await;
        assert!(answered > 10, "only {answered} calls succeeded");
        assert_credited_at_most_once(&bank);
    });
}

#[test]
#[ignore = "slow: a long simulation"]
fn every_event_is_counted_while_control_nodes_restart() {
    let bank = Bank::default();
    // Only control nodes leave, because a worker's tasks would end with it.
    let leaves = |begin, number| {
        let leave = Fault::Leave { node: format!("control-{number}") };
        Faults::none().episode(Duration::from_secs(begin), Duration::from_secs(8), leave)
    };
    for number in 1..=3 {
        *bank.0.lock().unwrap() = Vault::default();
        let sim = bank_of(&bank).faults(leaves(10, number));
        let report = sim.run_seed(number, async |cluster| {
            cluster.formed().await;
            for worker in 1..=3 {
                let worker = format!("worker-{worker}").parse::<phalanx::NodeId>().unwrap();
                // No caller waits for the outputs. The event handlers learn how the tasks end.
                cluster.any_control().worker(&worker).start::<Banking>(NOTES).await.unwrap();
            }
            let all = || bank.0.lock().unwrap().counted.len() == 3;
            cluster.wait_for("all three tasks have ended", Duration::from_secs(60), all).await;
        });
        assert!(report.is_good(), "{}", sim::explain(&report));
        let sum = NOTES * (NOTES + 1) / 2;
        assert_eq!(bank.0.lock().unwrap().counted, [(sum, sum); 3], "each banknote should be counted once");
    }
}
