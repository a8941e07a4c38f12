//! Tests of web pages in a real browser, against real agents.

mod access;
mod chromium;
mod dashboard;
mod mqtt;
mod outages;
mod pictures;
mod record;
mod shop;
mod site;
