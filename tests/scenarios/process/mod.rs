//! The process driver, which runs programs as tasks. Output arrives complete and in order, input and signals
//! reach the program, the exit status is exact, and no process is left behind.

mod attached;
mod cgroups;
mod command_batches;
mod deadlines;
mod fixture;
mod inherited;
mod kept_programs;
mod output_limits;
mod permissions;
mod startup;
mod streams;
mod terminals;
mod termination;
mod worker_crash;
mod worker_process;
