#![doc = include_str!("../README.md")]

mod cluster;
mod faults;
mod history;
mod job_entry;
mod network;
mod operators;
mod prober;
pub mod properties;
mod report;
mod sampler;
mod sim;
#[cfg(test)]
mod tests;
mod topic_entry;
mod trace;
mod world;

pub use phalanx::Config;

pub use self::cluster::Blackout;
pub use cluster::Cluster;
pub use faults::{Class, Episode, Fault, Faults};
pub use history::{End, Entry, History, Violation};
pub use job_entry::{JobEntry, WantedJob};
pub use network::Effect;
pub use prober::{Probe, ProbeEvents, ProbeJobs};
pub use report::{ONLY, Report, SEED, explain};
pub use sim::{Sim, cluster};
pub use topic_entry::TopicEntry;
pub use trace::TRACE_FILE;
pub use world::NodeSeams;
