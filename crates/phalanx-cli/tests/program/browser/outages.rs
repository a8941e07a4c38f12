//! Tests that no page looks healthy while the cluster is not, or while the dashboard cannot tell.

use std::fs;

use rustix::process::Signal;

use crate::agents::{Agent, TestEnv, eventually};
use crate::browser::chromium::Browser;
use crate::browser::dashboard::PAGES;
use crate::browser::shop::{Shop, fragment};

/// Opens every page, and asserts that each has this warning and claims nothing good.
fn assert_every_page_warns(browser: &mut Browser, details: &[String], warning: &str) {
    let check = |browser: &mut Browser, page: &str| {
        browser.wait_for_banner(warning);
        assert!(!browser.text().contains("No problems found"), "{page}");
        assert!(!browser.text().contains("Cannot display"), "{page}: {}", browser.text());
        assert_eq!((browser.count(".freshness.live"), browser.count("main.outdated")), (0, 1), "{page}");
    };
    for fragment in details {
        browser.visit(fragment);
        check(browser, fragment);
    }
    for page in PAGES {
        let link = format!("[...document.querySelectorAll('nav a')].find((a) => a.text == '{page}').hash");
        let fragment = browser.evaluate(&link);
        browser.visit(fragment.as_str().unwrap());
        check(browser, page);
    }
}

#[test]
#[ignore = "needs: chromium"]
fn every_page_warns_of_a_lost_quorum_a_frozen_node_and_a_dead_node() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &["zone;zone=a"]);
    let listen = shop.control.listen();
    let others = ["control-2", "control-3"].map(|name| env.agent(name, &["--discover", &listen]));
    let mut browser = Browser::start();
    browser.open(&shop.link);
    others.iter().for_each(Agent::wait_until_ready);
    browser.wait_for_text("voter control-2");
    browser.wait_for_text("voter control-3");
    shop.apply_web();
    let details = [
        fragment("node", "name", "worker-1"),
        fragment("task", "task", &shop.run("worker-1", "exec sleep 600")),
        fragment("job", "name", "shop/web"),
        fragment("batch", "name", "any"),
        fragment("schedule", "name", "any"),
        fragment("set", "name", "any"),
    ];

    drop(others);
    assert_every_page_warns(&mut browser, &details, "control-1 has no quorum.");

    // A page keeps the data that it has, and shows its age.
    browser.visit("#/");
    browser.wait_for_text("Hosted nodes");
    shop.control.signal(Signal::STOP);
    browser.wait_for_banner("control-1 is not responding.");
    browser.wait_for_banner("the data on this page is at least");
    browser.wait_for_text("Hosted nodes");
    assert_every_page_warns(&mut browser, &details, "control-1 is not responding.");

    shop.control.signal(Signal::CONT);
    browser.wait_for_banner("control-1 has no quorum.");
    shop.control.signal(Signal::KILL);
    eventually("the refused connection is reported", || {
        let banners = browser.banners();
        (banners.contains("is not responding") && !banners.contains("No response within")).then_some(())
    });
    assert_every_page_warns(&mut browser, &details, "control-1 is not responding.");
}

/// Replaces the responses of two routes, because a real node is unreachable only briefly before it is declared
/// dead: `watch` reports a silent node, and `topics` fails while `window.fails` is set.
const PARTIAL_RESPONSES: &str = r#"{
    const real = fetch;
    const rows = new TextEncoder().encode('event: silent\ndata: ["control-9"]\n\nevent: rows\ndata: []\n\n');
    window.fetch = async (url, options) => {
        if (url.startsWith("v1/watch")) return new Response(new ReadableStream({ start: (it) => it.enqueue(rows) }));
        if (url == "v1/topics" && window.fails) return Response.json({ error: "broken", code: 1 }, { status: 409 });
        return real(url, options);
    };
}"#;

#[test]
#[ignore = "needs: chromium"]
fn partial_responses_and_missing_replicas_are_shown() {
    let env = TestEnv::new();
    let shop = Shop::start(&env, &[]);
    let [_first, second] = ["worker-1", "worker-2"].map(|name| shop.data_worker(name));
    shop.control.cli(&["data", "create", "photos", "--replicas", "2"]).exits_with(0);
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Data");
    browser.wait_for_text("64 of 64 shards replicated");
    fs::write(env.path("cat.jpg"), "cat").unwrap();
    shop.control.cli(&["data", "put", "photos/pets/cat.jpg", "cat.jpg"]).exits_with(0);
    browser.click("link", "photos");
    browser.click("link", "pets/");
    browser.wait_for_text("cat.jpg");
    assert_eq!(browser.unnamed(), [""; 0]);
    drop(second);
    browser.wait_for_text("unreachable");
    eventually("no shard looks complete", || (browser.count(".shards :not(.good)") == 64).then_some(()));
    browser.click("link", "Data");
    browser.wait_for_text("Retention");
    browser.wait_for_text("64 of 64 shards under-replicated");

    browser.evaluate(PARTIAL_RESPONSES);
    browser.click("link", "Tasks");
    browser.wait_for_banner("control-9");
    browser.wait_for_text("this list may be incomplete");
    browser.click("link", "Topics");
    browser.wait_for_text("Published");
    assert!(!browser.banners().contains("control-9"), "the warning belongs to the previous page");
    browser.evaluate("window.fails = true");
    browser.wait_for_banner("s old. broken");
}
