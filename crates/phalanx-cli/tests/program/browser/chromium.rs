//! A headless Chromium that acts like a user: it finds elements by accessible name, clicks and types.
//!
//! The tests control the browser with the DevTools protocol over two pipes, so no other process can connect
//! to it.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use serde_json::{Value, json};
use test_kit::{Process, TestDirectory, TimedReader, set_home};

use crate::agents::eventually;

/// The environment variable that names the browser's executable. The default is `chromium` on the `PATH`.
const BROWSER_VARIABLE: &str = "PHALANX_TEST_BROWSER";

/// The browser's command-line flags, which keep it from contacting any other machine.
const FLAGS: [&str; 9] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

/// The ARIA roles whose elements must have an accessible name.
const NAMED_ROLES: [&str; 10] =
    ["button", "checkbox", "combobox", "dialog", "img", "image", "link", "searchbox", "spinbutton", "table"];

/// A browser process, which is killed on drop.
pub(crate) struct Browser {
    _process: Process,
    requests: ChildStdin,
    responses: BufReader<TimedReader<ChildStdout>>,
    request_id: u64,
    /// The DevTools session of the open page.
    session: Option<String>,
    /// The JavaScript exceptions and browser log entries, such as Content Security Policy violations, seen so
    /// far.
    pub(crate) errors: Vec<String>,
    _profile: TestDirectory,
}

impl Browser {
    pub(crate) fn start() -> Self {
        let profile = TestDirectory::new();
        let program = std::env::var(BROWSER_VARIABLE).unwrap_or_else(|_| "chromium".to_owned());
        // Chromium reads requests from file descriptor 3 and writes responses to 4, so a shell redirects the
        // pipes there.
        let mut command = Command::new("sh");
        command.args(["-c", "exec \"$@\" 3<&0 4>&1 </dev/null >/dev/null", "sh", &program]).args(FLAGS);
        if rustix::process::getuid().is_root() {
            // Chromium's sandbox does not work as root.
            command.arg("--no-sandbox");
        }
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        // Chromium also writes to the home and temporary directories, and its helpers outlive it for a moment.
        set_home(&mut command, profile.path());
        command.env("TMPDIR", profile.path()).current_dir(profile.path());
        command.args(["--remote-debugging-pipe", "about:blank"]);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = Process::spawn(piped).unwrap();
        let requests = child.stdin.take().unwrap();
        let responses = child.take_stdout();
        let (session, errors) = (None, Vec::new());
        let mut browser =
            Self { _process: child, requests, responses, request_id: 0, session, errors, _profile: profile };
        let page = browser.call("Target.createTarget", &json!({"url": "about:blank"}));
        let attach = json!({"targetId": page["targetId"], "flatten": true});
        let session = browser.call("Target.attachToTarget", &attach)["sessionId"].as_str().map(str::to_owned);
        browser.session = session;
        for domain in ["Page", "Runtime", "Log", "DOM", "Accessibility"] {
            browser.call(&format!("{domain}.enable"), &json!({}));
        }
        browser.set_window(1_400, 900, false);
        browser
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.try_call(method, parameters).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// Sends a DevTools request and returns its result. Fails, for example, if the element has disappeared
    /// since it was found.
    fn try_call(&mut self, method: &str, parameters: &Value) -> Result<Value, String> {
        self.request_id += 1;
        let mut request = json!({"id": self.request_id, "method": method, "params": parameters});
        if let Some(session) = &self.session {
            request["sessionId"] = session.as_str().into();
        }
        self.requests.write_all(format!("{request}\0").as_bytes()).unwrap();
        loop {
            let mut message = Vec::new();
            self.responses.read_until(0, &mut message).unwrap();
            assert_eq!(
                message.pop(),
                Some(0),
                "the browser exited: install chromium, or set {BROWSER_VARIABLE} to its path"
            );
            let mut message: Value = serde_json::from_slice(&message).unwrap();
            if message["id"] == self.request_id {
                return if message["error"].is_null() {
                    Ok(message["result"].take())
                } else {
                    Err(message["error"].to_string())
                };
            }
            if matches!(message["method"].as_str(), Some("Runtime.exceptionThrown" | "Log.entryAdded")) {
                self.errors.push(message["params"].to_string());
            }
        }
    }

    /// Resizes the window and selects the dark or light color scheme.
    pub(crate) fn set_window(&mut self, width: u32, height: u32, is_dark: bool) {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
        self.call("Emulation.setDeviceMetricsOverride", &size);
        let scheme = json!({"name": "prefers-color-scheme", "value": if is_dark { "dark" } else { "light" }});
        self.call("Emulation.setEmulatedMedia", &json!({"features": [scheme]}));
    }

    pub(crate) fn open(&mut self, link: &str) {
        self.call("Page.navigate", &json!({"url": link}));
    }

    /// Evaluates a JavaScript expression in the page and returns its value.
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({"expression": expression, "awaitPromise": true, "returnByValue": true});
        let mut response = self.call("Runtime.evaluate", &parameters);
        assert!(response["exceptionDetails"].is_null(), "{expression}: {response}");
        response["result"]["value"].take()
    }

    /// Shows the page with this URL fragment, and waits until it has replaced the previous one.
    pub(crate) fn visit(&mut self, fragment: &str) {
        let script = r#"(hash) => new Promise((done) => {
            if (location.hash == hash) return done();
            addEventListener("hashchange", () => setTimeout(() => setTimeout(done)), { once: true });
            location.hash = hash;
        })"#;
        self.evaluate(&format!("({script})({})", json!(fragment)));
    }

    /// Returns the visible text of the first element that matches a CSS selector. The text is empty while the
    /// page reloads.
    pub(crate) fn text_of(&mut self, selector: &str) -> String {
        let expression = format!("document.querySelector('{selector}')?.innerText");
        let response = self.try_call("Runtime.evaluate", &json!({"expression": expression}));
        response.unwrap_or_default()["result"]["value"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the visible text of the page's `main` element.
    pub(crate) fn text(&mut self) -> String {
        self.text_of("main")
    }

    /// Returns the text of the banners above the page.
    pub(crate) fn banners(&mut self) -> String {
        self.text_of(".banners")
    }

    /// Returns the number of elements that match a CSS selector.
    pub(crate) fn count(&mut self, selector: &str) -> u64 {
        self.evaluate(&format!("document.querySelectorAll('{selector}').length")).as_u64().unwrap()
    }

    /// Returns all text of the page's `main` element, including text that a narrow window hides.
    pub(crate) fn contents(&mut self) -> String {
        let text = self.evaluate("document.querySelector('main')?.textContent");
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the page shows this text.
    pub(crate) fn wait_for_text(&mut self, text: &str) {
        self.wait_for("main", text);
    }

    /// Waits until a banner shows this text.
    pub(crate) fn wait_for_banner(&mut self, text: &str) {
        self.wait_for(".banners", text);
    }

    fn wait_for(&mut self, selector: &str, text: &str) {
        eventually(&format!("{selector} shows {text:?}"), || {
            let shown = self.text_of(selector);
            if shown.contains(text) { Ok(()) } else { Err(shown) }
        });
    }

    /// Returns the DOM node ID of the first enabled element with this ARIA role and accessible name.
    fn find(&mut self, role: &str, name: &str) -> Option<Value> {
        let document = self.try_call("Runtime.evaluate", &json!({"expression": "document"})).ok()?;
        let query = json!({"objectId": document["result"]["objectId"], "role": role, "accessibleName": name});
        let found = self.try_call("Accessibility.queryAXTree", &query).ok()?;
        let is_enabled = |node: &&Value| {
            let mut properties = node["properties"].as_array().into_iter().flatten();
            !properties.any(|property| property["name"] == "disabled" && property["value"]["value"] == true)
        };
        let node = found["nodes"].as_array()?.iter().find(is_enabled)?;
        Some(node["backendDOMNodeId"].clone())
    }

    /// Waits until the element can be clicked, and clicks it. The click goes to the element and not to a
    /// position, because a banner can move the page at any time.
    pub(crate) fn click(&mut self, role: &str, name: &str) {
        let click = "function () {
            if (!this.isConnected || this.disabled) return false;
            this.focus();
            this.click();
            return true;
        }";
        eventually(&format!("the {role} {name:?} can be clicked"), || {
            let node = self.find(role, name)?;
            let found = self.try_call("DOM.resolveNode", &json!({"backendNodeId": node})).ok()?;
            let call = json!({"objectId": found["object"]["objectId"], "functionDeclaration": click});
            (self.try_call("Runtime.callFunctionOn", &call).ok()?["result"]["value"] == true).then_some(())
        });
    }

    /// Waits until the element appears, and moves the pointer onto it.
    pub(crate) fn hover(&mut self, role: &str, name: &str) {
        let (x, y) = eventually(&format!("the {role} {name:?} appears"), || self.center_of(role, name));
        self.call("Input.dispatchMouseEvent", &json!({"type": "mouseMoved", "x": x, "y": y}));
    }

    /// Scrolls the element into view, and returns the window coordinates of its center.
    fn center_of(&mut self, role: &str, name: &str) -> Option<(f64, f64)> {
        let node = self.find(role, name)?;
        self.try_call("DOM.scrollIntoViewIfNeeded", &json!({"backendNodeId": node})).ok()?;
        let shape = self.try_call("DOM.getContentQuads", &json!({"backendNodeId": node})).ok()?;
        let corners: Vec<f64> = shape["quads"][0].as_array()?.iter().filter_map(Value::as_f64).collect();
        Some(((corners[0] + corners[4]) / 2.0, (corners[1] + corners[5]) / 2.0))
    }

    /// Replaces the contents of an input field.
    pub(crate) fn fill(&mut self, role: &str, name: &str, text: &str) {
        self.click(role, name);
        self.evaluate("document.activeElement.select()");
        self.call("Input.insertText", &json!({"text": text}));
    }

    /// Returns the roles of the elements that need an accessible name but have none.
    pub(crate) fn unnamed(&mut self) -> Vec<String> {
        let tree = self.call("Accessibility.getFullAXTree", &json!({}));
        let nodes = tree["nodes"].as_array().unwrap().iter().filter(|node| node["ignored"] == false);
        let role = |node: &Value| node["role"]["value"].as_str().unwrap_or_default().to_owned();
        let unnamed =
            nodes.filter(|node| node["name"]["value"].as_str().unwrap_or_default().trim().is_empty());
        unnamed.map(role).filter(|role| NAMED_ROLES.contains(&role.as_str())).collect()
    }

    /// Returns a screenshot of the window as a base64-encoded PNG.
    pub(crate) fn screenshot(&mut self) -> String {
        self.call("Page.captureScreenshot", &json!({"format": "png"}))["data"].as_str().unwrap().to_owned()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- browser errors ----\n{}", self.errors.join("\n"));
        }
    }
}
