//! A headless Chromium, driven through the DevTools protocol over a pipe.

use super::{Process, STEP_TIMEOUT, TestDir, wait_for};
use leasehold_testkit::tool::Tool;
use serde_json::{Value, json};
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

const FIND_BROWSER: &str = "command -v chromium || command -v google-chrome";

/// A browser with one page.
pub struct Browser {
    process: Process,
    requests: File,
    messages: Receiver<Value>,
    last_id: u64,
    session: Value,
    /// Script errors, and resources that the content security policy blocked.
    pub errors: Vec<String>,
}

impl Browser {
    /// Starts the browser with a viewport of this size, and its files in `dir`.
    pub fn start(dir: &TestDir, (width, height): (u32, u32)) -> Browser {
        Tool::Chromium.require();
        let [to_browser, from_browser] = ["browser.to", "browser.from"].map(|name| {
            let path = dir.path(name);
            assert!(
                Command::new("mkfifo")
                    .arg(&path)
                    .status()
                    .unwrap()
                    .success()
            );
            // Opening a FIFO for both reading and writing does not block.
            OpenOptions::new()
                .read(true)
                .write(true)
                .open(path)
                .unwrap()
        });
        let mut command = Command::new("sh");
        let script = format!(r#"exec "$({FIND_BROWSER})" "$@" 3<browser.to 4>browser.from"#);
        command.args([
            "-c",
            &script,
            "sh",
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--hide-scrollbars",
        ]);
        command.args([
            "--disable-dev-shm-usage",
            "--remote-debugging-pipe",
            "--no-first-run",
        ]);
        // Otherwise the browser contacts its vendor's servers.
        command.args([
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
        ]);
        command.arg(format!("--user-data-dir={}", dir.path("browser").display()));
        command.current_dir(dir.path("")).env("HOME", dir.path(""));
        let process = dir.start_command("browser", command);
        let (sender, messages) = channel();
        thread::spawn(move || {
            for message in BufReader::new(from_browser).split(0) {
                let message = serde_json::from_slice(&message.unwrap()).unwrap();
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let session = Value::Null;
        let errors = Vec::new();
        let mut browser = Browser {
            process,
            requests: to_browser,
            messages,
            last_id: 0,
            session,
            errors,
        };
        let page = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let target = json!({"targetId": page["targetId"], "flatten": true});
        browser.session = browser.call("Target.attachToTarget", target)["sessionId"].clone();
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(domain, json!({}));
        }
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        browser.call("Emulation.setDeviceMetricsOverride", size);
        browser
    }

    pub fn open(&mut self, url: &str) {
        let opened = self.call("Page.navigate", json!({"url": url}));
        assert_eq!(opened["errorText"], Value::Null, "{url}");
    }

    /// Returns the value of an expression in the page.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let request =
            json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let response = self.call("Runtime.evaluate", request);
        assert_eq!(response["exceptionDetails"], Value::Null, "{expression}");
        response["result"]["value"].clone()
    }

    /// Waits until an expression in the page is true.
    pub fn wait_until(&mut self, condition: &str) {
        wait_for(condition, || {
            (self.evaluate(condition) == true).then_some(())
        });
    }

    /// Types into the element that has the focus, and presses Enter.
    pub fn enter(&mut self, text: &str) {
        if !text.is_empty() {
            self.call("Input.insertText", json!({"text": text}));
        }
        for kind in ["keyDown", "keyUp"] {
            let key =
                json!({"type": kind, "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"});
            self.call("Input.dispatchKeyEvent", key);
        }
    }

    /// Waits until the page shows all these texts.
    pub fn expect(&mut self, texts: &[&str]) {
        self.expect_in("body", texts);
    }

    /// Waits until an element matching `selector` shows all these texts, with whitespace collapsed.
    pub fn expect_in(&mut self, selector: &str, texts: &[&str]) {
        self.expect_within(STEP_TIMEOUT, selector, texts);
    }

    /// Like [`Browser::expect_in`], for a step that needs more time than usual.
    pub fn expect_within(&mut self, timeout: Duration, selector: &str, texts: &[&str]) {
        let elements = format!("[...document.querySelectorAll({})]", json!(selector));
        let read_texts = format!("{elements}.map((it) => it.innerText.replace(/\\s+/g, ' '))");
        let started = Instant::now();
        loop {
            let shown: Vec<String> = serde_json::from_value(self.evaluate(&read_texts)).unwrap();
            if shown
                .iter()
                .any(|shown| texts.iter().all(|text| shown.contains(text)))
            {
                return;
            }
            assert!(
                started.elapsed() < timeout,
                "{texts:?} are not in {selector}:\n{shown:#?}"
            );
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Saves a full-page screenshot in this color scheme, if `LEASEHOLD_PICTURES` names a folder.
    pub fn screenshot(&mut self, name: &str, scheme: &str) {
        let Some(folder) = std::env::var_os("LEASEHOLD_PICTURES") else {
            return;
        };
        let features = json!([{"name": "prefers-color-scheme", "value": scheme}]);
        self.call("Emulation.setEmulatedMedia", json!({"features": features}));
        let size =
            "({x: 0, y: 0, width: innerWidth, height: document.body.offsetHeight, scale: 1})";
        let request = json!({"clip": self.evaluate(size), "captureBeyondViewport": true});
        let capture = self.call("Page.captureScreenshot", request);
        let text = capture["data"].as_str().unwrap();
        let mut decode = Command::new("base64");
        let file = File::create(Path::new(&folder).join(format!("{name}.png"))).unwrap();
        decode.arg("--decode").stdin(Stdio::piped()).stdout(file);
        let mut decode = decode.spawn().unwrap();
        decode
            .stdin
            .take()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
        assert!(decode.wait().unwrap().success());
    }

    /// Calls a DevTools method, and returns its result.
    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut request = json!({"id": self.last_id, "method": method, "params": parameters});
        if self.session != Value::Null {
            request["sessionId"] = self.session.clone();
        }
        self.requests
            .write_all(format!("{request}\0").as_bytes())
            .unwrap();
        loop {
            let message = self
                .messages
                .recv_timeout(STEP_TIMEOUT)
                .unwrap_or_else(|_| panic!("{method}"));
            if message["id"] == self.last_id {
                assert_eq!(message["error"], Value::Null, "{method}");
                return message["result"].clone();
            }
            self.record_error(&message);
        }
    }

    fn record_error(&mut self, event: &Value) {
        let details = &event["params"];
        let is_error = event["method"] == "Runtime.exceptionThrown"
            || event["method"] == "Log.entryAdded" && details["entry"]["level"] == "error";
        // An unreachable server is not a bug in the page.
        if is_error && details["entry"]["source"] != "network" {
            self.errors.push(details.to_string());
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser's child processes exit only if it shuts down cleanly.
        let _ = self
            .requests
            .write_all(b"{\"id\":0,\"method\":\"Browser.close\"}\0");
        if !thread::panicking() {
            self.process.wait();
        }
    }
}
