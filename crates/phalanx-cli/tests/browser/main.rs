//! Tests of web pages in a real browser, against real agents.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
#[path = "../program/agents.rs"]
#[allow(dead_code, reason = "the CLI tests use more of this module")]
mod agents;
mod chromium;
mod dashboard;
mod mqtt;
mod outages;
mod pictures;
mod record;
mod shop;
mod site;
