//! Tests that use the dashboard as a user does, by clicking on named elements.

use crate::agents::{Place, eventually};
use crate::chromium::Browser;
use crate::shop::Shop;

/// Markup that runs a script if the page inserts untrusted text without escaping it.
const MARKUP: &str = "<img src=x onerror=document.title='obeyed'>";

/// The pages in the navigation menu.
pub(crate) const PAGES: [&str; 9] =
    ["Overview", "Nodes", "Tasks", "Jobs", "Placement", "Metrics", "Data", "Topics", "Discovery"];

/// Returns the short form of a task's name, as the dashboard's lists show it.
fn short(task: &str) -> String {
    let (worker, caller) = task.split_once('@').unwrap();
    format!("{worker}#{}", caller.split_once('#').unwrap().1)
}

#[test]
fn a_person_drains_a_node() {
    let place = Place::new();
    let shop = Shop::open(&place, &["zone;zone=a", "zone;zone=b"]);
    shop.keep_web();
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.reads("Nothing is wrong");
    assert!(
        !browser.evaluate("location.href").as_str().unwrap().contains("token"),
        "the token must not remain in the browser history"
    );
    browser.click("link", "Nodes");
    browser.click("link", "worker-1");
    browser.click("button", "Drain…");
    browser.reads("It gets no new task.");
    browser.click("button", "Drain");
    browser.reads("No task is left");
    eventually("the worker is drained", || (shop.state_of("worker-1") == "stopped").then_some(()));
    browser.click("button", "Take tasks again");
    browser.reads("worker-1 is ready.");
    assert_eq!(shop.state_of("worker-1"), "ready");
    assert!(browser.complaints.is_empty(), "{:?}", browser.complaints);
}

#[test]
fn a_person_scales_a_job_and_follows_the_log_of_a_task() {
    let place = Place::new();
    let shop = Shop::open(&place, &["zone;zone=a"]);
    shop.keep_web();
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Jobs");
    browser.click("link", "shop/web");
    browser.reads("2 instances, 2 running");
    browser.write("spinbutton", "Tasks", "3");
    browser.click("button", "Scale");
    browser.reads("shop/web is to have 3 tasks.");
    browser.reads("3 instances, 3 running");

    // The task prints its second line only after the page has shown the first.
    let task =
        shop.run("worker-1", "echo first; until [ -e go ]; do sleep 0.1; done; echo second; exec sleep 600");
    browser.click("link", "Tasks");
    browser.click("link", &short(&task));
    browser.reads("first");
    std::fs::write(place.path("worker-1.work/go"), "").unwrap();
    browser.reads("second");
    browser.click("button", "Kill…");
    browser.reads("It ends at once");
    browser.click("button", "Kill it");
    browser.reads("It has ended: ");
    browser.reads("killed");
    assert!(browser.complaints.is_empty(), "{:?}", browser.complaints);
}

#[test]
fn rows_stay_where_a_person_reads_them() {
    let place = Place::new();
    let shop = Shop::open(&place, &["zone;zone=a"]);
    let (first, second) = (shop.run("worker-1", "exec sleep 600"), shop.run("worker-1", "exec sleep 601"));
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.click("link", "Tasks");
    browser.reads("2 tasks");
    browser.point_at("link", &short(&second));
    shop.control.ask(&["task", "kill", &first]).ends_with(0);
    browser.reads("1 gone: update the list");
    assert!(browser.text().contains("exec sleep 600"), "the row must stay until the user refreshes the list");
    browser.click("button", "1 gone: update the list");
    eventually("the row is gone", || (!browser.text().contains("exec sleep 600")).then_some(()));
    assert!(browser.text().contains("exec sleep 601"));
}

#[test]
fn everything_has_a_name_and_words_of_others_stay_words() {
    let place = Place::new();
    let shop = Shop::open(&place, &["<b>bold</b>"]);
    shop.keep_web();
    shop.control.ask(&["publish", "deploy", MARKUP]).ends_with(0);
    let task = shop.run("worker-1", &format!("echo \"{MARKUP}\"; exec sleep 600"));
    let mut browser = Browser::start();
    browser.open(&shop.link);
    browser.reads(MARKUP);
    browser.click("link", "Nodes");
    browser.reads("<b>bold</b>");
    for page in PAGES {
        browser.click("link", page);
        eventually("the page is shown", || {
            browser.text().starts_with(if page == "Overview" { "media" } else { page }).then_some(())
        });
        assert_eq!(browser.unnamed(), [""; 0], "on the page {page}");
    }
    for (list, one) in [("Nodes", "worker-1"), ("Jobs", "shop/web"), ("Tasks", &short(&task))] {
        browser.click("link", list);
        browser.click("link", one);
        eventually("the page is shown", || browser.text().starts_with(&format!("{list}\n")).then_some(()));
        assert_eq!(browser.unnamed(), [""; 0], "on the details page of {one}");
    }
    browser.reads(MARKUP);
    let obeyed = browser
        .evaluate("document.title == 'obeyed' || document.querySelectorAll('main img, main b').length > 0");
    assert_eq!(obeyed, false);
    assert!(browser.complaints.is_empty(), "{:?}", browser.complaints);
}
