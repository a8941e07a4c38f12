//! Checks the history of a key with stateright.

use std::collections::BTreeMap;

use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use super::register::{Call, Operation, Return};

/// The sequential specification of one key.
#[derive(Debug, Clone, Default)]
struct Register(Option<u64>);

impl SequentialSpec for Register {
    type Op = Call;
    type Ret = Return;

    fn invoke(&mut self, call: &Call) -> Return {
        match *call {
            Call::Read => Return::Value(self.0),
            Call::Swap { expected, .. } if expected != self.0 => Return::Swapped(false),
            Call::Swap { new, .. } => {
                self.0 = Some(new);
                Return::Swapped(true)
            }
        }
    }
}

/// Returns whether the history of a key that was absent at first is linearizable. Takes exponential time.
pub(crate) fn is_linearizable(operations: &[Operation]) -> bool {
    // Each call is a thread of its own, because a thread cannot continue after an open call.
    let mut steps = BTreeMap::new();
    for (thread, operation) in operations.iter().enumerate() {
        steps.insert(operation.invoked.step, (thread, None));
        steps.extend(operation.returned.map(|(moment, value)| (moment.step, (thread, Some(value)))));
    }
    let mut tester = LinearizabilityTester::new(Register::default());
    for (thread, returned) in steps.into_values() {
        let recorded = match returned {
            None => tester.on_invoke(thread, operations[thread].call),
            Some(value) => tester.on_return(thread, value),
        };
        recorded.expect("each call should start once, and return at most once afterwards");
    }
    tester.is_consistent()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::properties::register::Moment;

    fn operation(call: Call, invoked: u64, returned: Option<(u64, Return)>) -> Operation {
        let at = |step| Moment { step, elapsed: Duration::ZERO };
        let returned = returned.map(|(step, value)| (at(step), value));
        Operation { node: "control-1".parse().unwrap(), call, invoked: at(invoked), returned }
    }

    fn read(invoked: u64, value: Option<u64>) -> Operation {
        operation(Call::Read, invoked, Some((invoked + 1, Return::Value(value))))
    }

    /// Returns a call that writes the number of its first step to an absent key.
    fn create(invoked: u64, returned: Option<(u64, bool)>) -> Operation {
        let returned = returned.map(|(step, is_swapped)| (step, Return::Swapped(is_swapped)));
        operation(Call::Swap { expected: None, new: invoked }, invoked, returned)
    }

    #[test]
    fn read_may_miss_a_write_only_until_that_returns() {
        assert!(is_linearizable(&[create(1, Some((4, true))), read(2, None)]));
        assert!(!is_linearizable(&[create(1, Some((2, true))), read(3, None)]));
    }

    #[test]
    fn only_one_of_two_concurrent_swaps_succeeds() {
        assert!(is_linearizable(&[create(1, Some((3, false))), create(2, Some((4, true)))]));
        assert!(!is_linearizable(&[create(1, Some((3, true))), create(2, Some((4, true)))]));
    }

    #[test]
    fn open_swap_takes_effect_late_or_never_but_is_not_undone() {
        assert!(is_linearizable(&[create(1, None), read(2, None)]));
        assert!(is_linearizable(&[create(1, None), read(2, None), read(4, Some(1))]));
        assert!(!is_linearizable(&[create(1, None), read(2, Some(1)), read(4, None)]));
    }

    #[test]
    fn value_of_a_refused_swap_is_never_read() {
        assert!(!is_linearizable(&[read(2, Some(1))]));
    }
}
