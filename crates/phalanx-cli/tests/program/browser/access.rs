//! Tests that the dashboard shows who is signed in, and offers only what that user may do.

use crate::agents::{TestEnv, eventually};
use crate::browser::chromium::Browser;
use crate::browser::shop::{Shop, fragment, mqtt_client};

#[test]
#[ignore = "needs: chromium"]
fn controls_follow_the_permissions_of_the_user() {
    let env = TestEnv::new();
    let flags = ["--http", "127.0.0.1:0", "--mqtt", "127.0.0.1:0", "--mqtt-open"];
    let shop = Shop::start_with(&env, &flags, &["zone;zone=a"]);
    shop.apply_web();
    let _client = mqtt_client(&shop.control, "sensor-7");
    let address = eventually("the HTTP listener is bound", || {
        let log = shop.control.log();
        let line = log.lines().find(|line| line.contains("serving the HTTP API"))?;
        Some(line.split("address=").nth(1)?.split_whitespace().next()?.to_owned())
    });
    let pages = [
        (fragment("job", "name", "shop/web"), "2 instances"),
        (fragment("node", "name", "worker-1"), "Job classes"),
        ("#/clients".to_owned(), "sensor-7"),
    ];
    let users: [(&str, &[&str], [bool; 3]); 4] = [
        ("reader", &["--role", "read"], [false, false, false]),
        ("packer", &["--role", "run", "--classes", "docker"], [false, false, false]),
        ("runner", &["--role", "run", "--classes", "process"], [true, false, false]),
        ("chief", &["--role", "admin"], [true, true, true]),
    ];
    let mut browser = Browser::start();
    browser.open(&format!("http://{address}/"));
    for (name, role, expected) in users {
        let token = shop.control.cli(&[&["token", "create", name], role].concat()).exits_with(0).out;
        browser.fill("textbox", "Token", token.trim());
        browser.click("button", "Sign in");
        eventually("the user is shown", || browser.text_of(".identity").contains(name).then_some(()));
        let has_buttons = pages.each_ref().map(|(fragment, text)| {
            browser.visit(fragment);
            browser.wait_for_text(text);
            browser.count("main button") > 0
        });
        assert_eq!(has_buttons, expected, "{name}");
        if name == "chief" {
            browser.click("button", "Disconnect…");
            browser.click("button", "Disconnect");
            browser.wait_for_text("Kicked sensor-7.");
        }
        browser.click("button", "Sign out");
        browser.wait_for_text("paste an API token");
        assert!(browser.evaluate("sessionStorage.getItem('phalanx-token')").is_null());
    }
}
