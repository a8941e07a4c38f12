//! The same tests for every route.

mod attempts;
mod site;
mod writers;
