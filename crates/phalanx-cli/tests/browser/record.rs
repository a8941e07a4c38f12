//! Tests a recording of the dashboard: a read-only HTML file that works without a server.

use std::fs;
use std::path::Path;

use phalanx_operator::Client;
use phalanx_web::Web;

use crate::agents::{Place, eventually};
use crate::chromium::Browser;
use crate::dashboard::PAGES;
use crate::shop::Shop;

/// Records the dashboard of the cluster behind `socket`, and returns it as an HTML page that includes
/// `report`.
fn record(socket: &Path, report: &str) -> String {
    let socket = socket.to_owned();
    let web = Web::through(move || {
        let socket = socket.clone();
        Box::pin(async move { Ok(Client::connect_socket(socket).await?) })
    });
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(web.recorded().1.take()).page(report)
}

#[test]
fn a_record_shows_every_page_without_a_server_and_changes_nothing() {
    let place = Place::new();
    let shop = Shop::open(&place, &["zone;zone=a", "zone;zone=b"]);
    shop.keep_web();
    let file = place.path("record.html");
    fs::write(&file, record(&place.path("control-1.sock"), "<p>what was found</p>")).unwrap();
    drop(shop);

    let mut browser = Browser::start();
    browser.open(&format!("file://{}", file.display()));
    browser.reads("This is a record of the cluster as it was");
    browser.reads("Nothing is wrong");
    for page in PAGES.iter().skip(1) {
        browser.click("link", page);
        browser.reads(page);
        assert!(!browser.text().contains("has no answer to this"), "{page}: {}", browser.text());
    }
    let is_off = "[...document.querySelectorAll('main button')].every((button) => button.disabled)";
    browser.click("link", "Nodes");
    browser.click("link", "worker-1");
    browser.reads("Drain…");
    assert_eq!(browser.evaluate(is_off), true);
    browser.click("link", "Jobs");
    browser.click("link", "shop/web");
    browser.reads("2 instances, 2 running");
    assert_eq!(browser.evaluate(is_off), true);
    browser.click("link", "Report");
    eventually("the report is shown", || {
        let found = browser.evaluate("document.querySelector('main div')?.shadowRoot?.textContent");
        (found == "what was found").then_some(())
    });
    assert!(browser.complaints.is_empty(), "{:?}", browser.complaints);
}
