//! The process driver, which runs programs as tasks. Output arrives complete and in order, input and signals
//! reach the program, the exit status is exact, and no process is left behind.

mod apart;
mod attached;
mod bounds;
mod cgroups;
mod deadlines;
mod death;
mod ends;
mod inherited;
mod keeping;
mod permits;
mod stage;
mod streams;
mod terminals;
