//! The signal by which version 0.1.14 is distinguished from 0.1.13.

use phalanx_node::internal::builtin_class;

builtin_class! {
    /// A second name of the runner's class. Nodes and clients of 0.1.14 take a node without it for 0.1.13.
    pub(crate) FieldsRunnerClass = "phalanx.batch-runner-fields"
}
