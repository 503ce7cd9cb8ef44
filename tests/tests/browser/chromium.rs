//! A Chromium whose mouse and keys a test uses.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use homenode_tests::PATIENCE;
use homenode_tests::tool;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A Chromium without a window, and one page in it. It is told what to do by the DevTools protocol, whose messages
/// end with a zero.
pub(super) struct Browser {
    program: Child,
    orders: File,
    answers: BufReader<File>,
    /// Number of the last order.
    last: u64,
    /// The page, once it is there.
    session: Option<String>,
    _directory: TempDir,
}

/// Returns an expression for the first element with a selector.
pub(super) fn first(selector: &str) -> String {
    format!("document.querySelector({})", json!(selector))
}

impl Browser {
    /// Opens a page. `None`: there is no Chromium.
    pub(super) fn open(url: &str) -> Option<Browser> {
        let chromium = tool("chromium")?;
        let directory = TempDir::with_prefix("homenode-browser-").expect("a directory");
        let [orders, answers] = ["orders", "answers"].map(|name| directory.path().join(name));
        for pipe in [&orders, &answers] {
            mkfifo(pipe, Mode::S_IRWXU).expect("a pipe");
        }
        // Chromium reads orders from descriptor 3, and answers on 4.
        let program = Command::new("sh")
            .args(["-c", "exec \"$@\" 3<orders 4>answers", "sh"])
            .arg(chromium)
            .args([
                "--headless=new",
                "--disable-gpu",
                "--disable-quic",
                "--disable-sync",
            ])
            .args([
                "--disable-background-networking",
                "--disable-component-update",
            ])
            // Root's does not start with its sandbox.
            .args(nix::unistd::geteuid().is_root().then_some("--no-sandbox"))
            .args(["--no-first-run", "--lang=en-US", "--remote-debugging-pipe"])
            .args(["--window-size=1440,900", "--user-data-dir=profile"])
            .arg("about:blank")
            .current_dir(directory.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a shell");
        let orders = OpenOptions::new().write(true).open(orders);
        let mut browser = Browser {
            program,
            orders: orders.expect("a reader"),
            answers: BufReader::new(File::open(answers).expect("a writer")),
            last: 0,
            session: None,
            _directory: directory,
        };
        let page = browser.order("Target.createTarget", &json!({ "url": url }));
        let target = json!({ "targetId": page["targetId"], "flatten": true });
        let attached = browser.order("Target.attachToTarget", &target);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        Some(browser)
    }

    /// Gives an order that must succeed, and returns its result.
    pub(super) fn order(&mut self, method: &str, parameters: &Value) -> Value {
        let answer = self.ask(method, parameters);
        assert!(answer["error"].is_null(), "{method}: {answer}");
        answer["result"].clone()
    }

    /// Gives an order, and returns the answer.
    fn ask(&mut self, method: &str, parameters: &Value) -> Value {
        self.last += 1;
        let mut order = json!({ "id": self.last, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            order["sessionId"] = json!(session);
        }
        write!(self.orders, "{order}\0").expect("Chromium reads");
        loop {
            let mut answer = Vec::new();
            let read = self.answers.read_until(0, &mut answer);
            assert_ne!(read.expect("Chromium writes"), 0, "Chromium has ended");
            answer.pop();
            let answer: Value = serde_json::from_slice(&answer).expect("JSON");
            if answer["id"] == self.last {
                return answer;
            }
        }
    }

    /// Returns the value of an expression of the page; null after an error, as while the page is loaded.
    pub(super) fn value(&mut self, expression: &str) -> Value {
        let asked =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let result = &self.ask("Runtime.evaluate", &asked)["result"];
        match result["exceptionDetails"].is_null() {
            true => result["result"]["value"].clone(),
            false => Value::Null,
        }
    }

    /// Waits until an expression is neither null nor false, and returns its value.
    #[track_caller]
    pub(super) fn until(&mut self, expression: &str) -> Value {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.value(expression) {
                Value::Null | Value::Bool(false) => std::thread::sleep(Duration::from_millis(50)),
                value => return value,
            }
            assert!(
                Instant::now() < deadline,
                "never {expression}:\n{}",
                self.text("body")
            );
        }
    }

    /// Returns the text of the first element with a selector, as the user sees it.
    pub(super) fn text(&mut self, selector: &str) -> String {
        let text = self.value(&format!("{}.innerText", first(selector)));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until that text contains a `part`.
    #[track_caller]
    pub(super) fn await_text(&mut self, selector: &str, part: &str) {
        self.until(&format!(
            "{}.innerText.includes({})",
            first(selector),
            json!(part)
        ));
    }

    /// Waits until there is an element for `find`, an expression of the page, and returns where its middle is.
    #[track_caller]
    fn middle_of(&mut self, find: &str) -> (f64, f64) {
        let place = self.until(&format!("({find}).getBoundingClientRect().toJSON()"));
        let middle = |from: &str, to: &str| {
            f64::midpoint(
                place[from].as_f64().expect(from),
                place[to].as_f64().expect(to),
            )
        };
        (middle("left", "right"), middle("top", "bottom"))
    }

    #[track_caller]
    pub(super) fn click(&mut self, find: &str) {
        let place = self.middle_of(find);
        self.mouse("mouseMoved", place, 0);
        self.mouse("mousePressed", place, 1);
        self.mouse("mouseReleased", place, 0);
    }

    pub(super) fn double_click(&mut self, find: &str) {
        let place = self.middle_of(find);
        self.click(find);
        self.mouse("mousePressed", place, 1);
        self.mouse("mouseReleased", place, 0);
    }

    /// Replaces the text of an input.
    pub(super) fn enter(&mut self, selector: &str, text: &str) {
        self.click(&first(selector));
        self.value(&format!("{}.select()", first(selector)));
        self.order("Input.insertText", &json!({ "text": text }));
    }

    /// Presses a key, such as `End` or `Ctrl+a`.
    pub(super) fn press(&mut self, key: &str) {
        let (modifiers, key) = key.strip_prefix("Ctrl+").map_or((0, key), |key| (2, key));
        for kind in ["rawKeyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "modifiers": modifiers });
            self.order("Input.dispatchKeyEvent", &event);
        }
    }

    /// Saves a picture of the page in the directory `$SCREENSHOTS`, if that is set.
    pub(super) fn take_picture(&mut self, name: &str) {
        let Some(directory) = std::env::var_os("SCREENSHOTS") else {
            return;
        };
        let picture = self.order("Page.captureScreenshot", &json!({}));
        let file = File::create(std::path::Path::new(&directory).join(format!("{name}.png")));
        let mut decoder = Command::new("base64");
        decoder
            .arg("-d")
            .stdin(Stdio::piped())
            .stdout(file.expect("a picture"));
        let mut decoder = decoder.spawn().expect("base64");
        let data = picture["data"].as_str().unwrap_or_default();
        (decoder
            .stdin
            .take()
            .expect("a pipe")
            .write_all(data.as_bytes()))
        .expect("base64 reads");
        decoder.wait().expect("a child of ours");
    }

    fn mouse(&mut self, kind: &str, (x, y): (f64, f64), buttons: u8) {
        let event = json!({
            "type": kind, "x": x, "y": y, "button": "left", "buttons": buttons, "clickCount": 1,
        });
        self.order("Input.dispatchMouseEvent", &event);
    }

    /// Presses the button on one element, and releases it on another.
    #[track_caller]
    pub(super) fn drag(&mut self, from: &str, to: &str) {
        let (to, from) = (self.middle_of(to), self.middle_of(from));
        self.mouse("mouseMoved", from, 0);
        self.mouse("mousePressed", from, 1);
        for step in 1..=5 {
            let part = f64::from(step) / 5.0;
            let between = |from: f64, to: f64| from + (to - from) * part;
            let place = (between(from.0, to.0), between(from.1, to.1));
            self.mouse("mouseMoved", place, 1);
        }
        self.mouse("mouseReleased", to, 0);
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // It ends its other processes.
        let _ = write!(
            self.orders,
            "{}\0",
            json!({ "id": 0, "method": "Browser.close" })
        );
        let deadline = Instant::now() + PATIENCE;
        while let Ok(None) = self.program.try_wait() {
            if Instant::now() > deadline {
                let _ = self.program.kill();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}
