//! Unit and property tests of the rules. The interaction of several nodes is checked in `model`.

mod group;
mod lifecycle;
mod voters;
