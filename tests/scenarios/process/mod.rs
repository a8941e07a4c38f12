//! Programs as tasks: what they write comes whole and in order, what they are told reaches them, how they end is exact, and
//! nothing of them is left behind.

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
