//! The checks of the WebAssembly scenario. Each worker receives both versions of a module, is called
//! continuously, and is switched to the second version and back. Every returned count is verified.
//!
//! Every step is idempotent, because it is repeated if a killed control node loses its result. A worker runs
//! one operation at a time, so its next result is always predictable.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Failure;
use crate::protocol::{ModuleOperation, ModuleOutcome, Signed, VERSIONS};

/// The number of verified calls between two steps, such as a push and a version switch. With many workers,
/// these calls take a few seconds.
const CALLS_PER_STEP: u32 = 20;

/// The results of the WebAssembly scenario.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ModulesReport {
    /// The number of calls that returned a result.
    pub(crate) calls: u64,
    /// The number of unexpected results, such as a call that returned the wrong count or ran the wrong
    /// version.
    pub(crate) wrong: u64,
    /// The number of calls and other operations that failed.
    pub(crate) failed: u64,
    /// The number of failed operations that were in flight when a node was killed or frozen, or began shortly
    /// after.
    pub(crate) failed_by_kill: u64,
    pub(crate) modules_pushed: u64,
    pub(crate) switched: u64,
    pub(crate) rolled_back: u64,
    /// The number of workers whose modules were listed in the final check.
    pub(crate) workers_checked: usize,
    /// The number of problems that the final check found: module versions that were missing from a worker,
    /// and modules with the wrong default version.
    pub(crate) modules_lost: u64,
}

impl ModulesReport {
    /// Returns whether there was at least one call, switch, rollback and final check.
    pub(crate) fn is_exercised(&self) -> bool {
        self.calls > 0 && self.switched > 0 && self.rolled_back > 0 && self.workers_checked > 0
    }

    pub(crate) fn is_correct(&self) -> bool {
        self.wrong == 0 && self.failed == self.failed_by_kill
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Empty,
    First,
    Both,
    Switched,
    RolledBack,
}

#[derive(Debug, Default)]
struct WorkerState {
    step: Step,
    calls: u32,
    has_rolled_back: bool,
    is_checked: bool,
}

/// Chooses each worker's next WebAssembly operation, and checks the outcomes.
pub(crate) struct Modules {
    pub(crate) is_closing: bool,
    pub(crate) report: ModulesReport,
    signed: [Signed; 2],
    workers: BTreeMap<String, WorkerState>,
    texts: u64,
}

impl Modules {
    /// Creates the checker from the two signed versions of the module.
    pub(crate) fn new(signed: [Signed; 2]) -> Self {
        Self {
            is_closing: false,
            report: ModulesReport::default(),
            signed,
            workers: BTreeMap::new(),
            texts: 0,
        }
    }

    /// Returns whether `worker` has completed a module rollback. Once the scenario is closing, returns
    /// instead whether the worker has completed its final check.
    pub(crate) fn is_done(&self, worker: &str) -> bool {
        let is_done =
            |state: &WorkerState| if self.is_closing { state.is_checked } else { state.has_rolled_back };
        self.workers.get(worker).is_some_and(is_done)
    }

    pub(crate) fn next(&mut self, worker: &str) -> Option<ModuleOperation> {
        let state = self.workers.entry(worker.to_owned()).or_default();
        let is_due = self.is_closing || state.calls >= CALLS_PER_STEP;
        let [first, second] = VERSIONS;
        match state.step {
            _ if state.is_checked => None,
            Step::Empty => Some(ModuleOperation::Push(self.signed[0].clone())),
            Step::First if is_due => Some(ModuleOperation::Push(self.signed[1].clone())),
            _ if self.is_closing => Some(ModuleOperation::List),
            Step::Both | Step::RolledBack if is_due => Some(ModuleOperation::Switch(second.to_owned())),
            Step::Switched if is_due => Some(ModuleOperation::RollBack(second.to_owned())),
            step => {
                self.texts += 1;
                // Once both versions are present, every second call names the one that is not the default.
                let other = if step == Step::Switched { first } else { second };
                let names_other = step != Step::First && state.calls % 2 == 1;
                let version = names_other.then(|| other.to_owned());
                Some(ModuleOperation::Call { version, text: text(self.texts) })
            }
        }
    }

    pub(crate) fn handle(
        &mut self,
        worker: &str,
        operation: &ModuleOperation,
        result: Result<ModuleOutcome, Failure>,
    ) {
        let state = self.workers.entry(worker.to_owned()).or_default();
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(failure) => {
                self.report.failed += 1;
                self.report.failed_by_kill += u64::from(failure == Failure::ByKill);
                return;
            }
        };
        match (operation, outcome) {
            (ModuleOperation::Push(_), ModuleOutcome::Pushed) => {
                self.report.modules_pushed += 1;
                state.advance(if state.step == Step::Empty { Step::First } else { Step::Both });
            }
            (ModuleOperation::Call { version, text }, ModuleOutcome::Returned { version: by, output }) => {
                self.report.calls += 1;
                state.calls += 1;
                let expected = version.as_deref().or(state.default());
                let is_correct = expected == Some(&by) && output == count(&by, text).to_le_bytes();
                self.report.wrong += u64::from(!is_correct);
            }
            (ModuleOperation::Switch(to), ModuleOutcome::Default(now)) if *to == now => {
                self.report.switched += 1;
                state.advance(Step::Switched);
            }
            (ModuleOperation::RollBack(from), ModuleOutcome::Default(now)) if *from != now => {
                self.report.rolled_back += 1;
                state.has_rolled_back = true;
                state.advance(Step::RolledBack);
            }
            (ModuleOperation::List, ModuleOutcome::Listed { versions, default }) => {
                state.is_checked = true;
                self.report.workers_checked += 1;
                let lost = VERSIONS.iter().filter(|version| !versions.iter().any(|there| there == *version));
                self.report.modules_lost += lost.count() as u64;
                self.report.modules_lost += u64::from(default.as_deref() != state.default());
            }
            // The outcome does not match the operation. Count it as wrong; the step is then repeated.
            _ => self.report.wrong += 1,
        }
    }
}

impl WorkerState {
    fn advance(&mut self, step: Step) {
        (self.step, self.calls) = (step, 0);
    }

    /// Returns the module's default version, which runs when a call does not specify a version.
    fn default(&self) -> Option<&'static str> {
        match self.step {
            Step::Empty => None,
            Step::First | Step::Both | Step::RolledBack => Some(VERSIONS[0]),
            Step::Switched => Some(VERSIONS[1]),
        }
    }
}

/// Returns the input of call `number`. The two versions count its words differently.
fn text(number: u64) -> String {
    let line = format!("call {number} of\twords\nin  lines\n");
    line.repeat(1 + (number % 7) as usize)
}

/// Returns the word count that `version` should compute. The first version splits only at spaces, and the
/// second at all whitespace.
fn count(version: &str, text: &str) -> u32 {
    let separates = |byte: &u8| if version == VERSIONS[0] { *byte == b' ' } else { *byte <= b' ' };
    text.as_bytes().split(separates).filter(|word| !word.is_empty()).fold(0, |count, _| count + 1)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn modules() -> Modules {
        let signed = |mark: u8| Signed { announced: Value::Null, bytes: vec![mark] };
        Modules::new([signed(1), signed(2)])
    }

    /// A fake worker that behaves correctly.
    #[derive(Default)]
    struct Worker {
        versions: Vec<String>,
        default: Option<String>,
    }

    impl Worker {
        fn answer(&mut self, operation: &ModuleOperation) -> ModuleOutcome {
            match operation {
                ModuleOperation::Push(signed) => {
                    let version = VERSIONS[usize::from(signed.bytes[0]) - 1].to_owned();
                    self.default.get_or_insert(version.clone());
                    if !self.versions.contains(&version) {
                        self.versions.push(version);
                    }
                    ModuleOutcome::Pushed
                }
                ModuleOperation::Call { version, text } => {
                    let version = version.clone().or(self.default.clone()).expect("a version was pushed");
                    let output = count(&version, text).to_le_bytes().into();
                    ModuleOutcome::Returned { version, output }
                }
                ModuleOperation::Switch(to) => {
                    self.default = Some(to.clone());
                    ModuleOutcome::Default(to.clone())
                }
                ModuleOperation::RollBack(_) => {
                    self.default = Some(VERSIONS[0].to_owned());
                    ModuleOutcome::Default(VERSIONS[0].to_owned())
                }
                ModuleOperation::List => {
                    ModuleOutcome::Listed { versions: self.versions.clone(), default: self.default.clone() }
                }
            }
        }
    }

    fn turn(modules: &mut Modules, worker: &mut Worker) -> ModuleOperation {
        let operation = modules.next("w").expect("an operation is due");
        let outcome = worker.answer(&operation);
        modules.handle("w", &operation, Ok(outcome));
        operation
    }

    #[test]
    fn worker_completes_every_step_and_the_final_check() {
        let (mut modules, mut worker) = (modules(), Worker::default());
        while !modules.is_done("w") {
            let operation = modules.next("w").unwrap();
            worker.answer(&operation);
            // Lose each result once, so that every operation is repeated.
            modules.handle("w", &operation, Err(Failure::ByKill));
            turn(&mut modules, &mut worker);
        }
        let report = &modules.report;
        assert_eq!((report.modules_pushed, report.switched, report.rolled_back), (2, 1, 1));
        assert_eq!((report.calls, report.wrong), (3 * u64::from(CALLS_PER_STEP), 0));
        assert_eq!((report.failed, report.failed_by_kill), (64, 64));
        modules.is_closing = true;
        assert_eq!(turn(&mut modules, &mut worker), ModuleOperation::List);
        assert_eq!((modules.report.modules_lost, modules.report.workers_checked), (0, 1));
        assert!(modules.is_done("w") && modules.next("w").is_none());
    }

    #[test]
    fn wrong_results_and_lost_modules_are_detected() {
        let (mut modules, mut worker) = (modules(), Worker::default());
        turn(&mut modules, &mut worker);
        worker.default = Some(VERSIONS[1].to_owned());
        turn(&mut modules, &mut worker);
        assert_eq!(modules.report.wrong, 1, "the wrong version ran");
        modules.is_closing = true;
        turn(&mut modules, &mut worker);
        worker.versions.pop();
        assert_eq!(turn(&mut modules, &mut worker), ModuleOperation::List);
        assert_eq!(modules.report.modules_lost, 2, "one version is missing, and the default is wrong");
    }

    #[test]
    fn versions_count_every_text_differently() {
        assert_eq!((count("1", "a b\nc  d"), count("2", "a b\nc  d")), (3, 4));
        assert!((1..20).all(|number| count("1", &text(number)) != count("2", &text(number))));
    }
}
