//! Tests a recording of the dashboard: a read-only HTML file that works without a server.

use std::fs;
use std::path::Path;

use phalanx_operator::Client;
use phalanx_web::Web;

use crate::agents::{TestEnv, eventually};
use crate::browser::chromium::Browser;
use crate::browser::dashboard::PAGES;
use crate::browser::shop::Shop;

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
#[ignore = "needs: chromium"]
fn recording_shows_every_page_offline_and_is_read_only() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a", "zone;zone=b"]);
    shop.apply_web();
    let file = env.path("record.html");
    fs::write(&file, record(&env.path("control-1.sock"), "<p>what was found</p>")).unwrap();
    drop(shop);

    let mut browser = Browser::start();
    browser.open(&format!("file://{}", file.display()));
    browser.wait_for_banner("This is a recording of the cluster");
    browser.wait_for_text("No problems found");
    for page in PAGES.iter().skip(1) {
        browser.click("link", page);
        browser.wait_for_text(page);
        assert!(!browser.text().contains("not included in the"), "{page}: {}", browser.text());
    }
    browser.click("link", "Nodes");
    browser.click("link", "worker-1");
    browser.wait_for_text("Job classes");
    assert_eq!(browser.count("button:not(.opener)"), 0);
    browser.click("link", "Jobs");
    browser.click("link", "shop/web");
    browser.wait_for_text("2 instances, 2 running");
    assert_eq!(browser.count("button:not(.opener)"), 0);
    browser.click("link", "Report");
    eventually("the report is shown", || {
        let found = browser.evaluate("document.querySelector('main div')?.shadowRoot?.textContent");
        (found == "what was found").then_some(())
    });
    assert!(browser.errors.is_empty(), "{:?}", browser.errors);
}
