//! The web page of a node in Chromium, which a test moves the mouse of.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use homenode_tests::PATIENCE;
use homenode_tests::http::free_address;
use homenode_tests::tool;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::{Value, json};
use tempfile::TempDir;
use testbed::cluster::Cluster;

/// A Chromium without a window, and one page in it. It is told what to do by the DevTools protocol, whose messages
/// end with a zero.
struct Browser {
    program: Child,
    orders: File,
    answers: BufReader<File>,
    /// Number of the last order.
    last: u64,
    /// The page, once it is there.
    session: Option<String>,
    _directory: TempDir,
}

impl Browser {
    /// Opens a page. `None`: there is no Chromium.
    fn open(url: &str) -> Option<Browser> {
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
            .args(["--headless=new", "--no-sandbox", "--disable-gpu"])
            .args(["--no-first-run", "--remote-debugging-pipe"])
            .args(["--window-size=1200,900", "--user-data-dir=profile"])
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
    fn order(&mut self, method: &str, parameters: &Value) -> Value {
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

    /// Waits until there is an element for `find`, an expression of the page, and returns where its middle is.
    fn middle_of(&mut self, find: &str) -> (f64, f64) {
        let expression = format!(
            "(place => place && [place.x + place.width / 2, place.y + place.height / 2])\
             (({find})?.getBoundingClientRect())"
        );
        let asked = json!({ "expression": expression, "returnByValue": true });
        let deadline = Instant::now() + PATIENCE;
        loop {
            // An error, while the page is loaded.
            let found = self.ask("Runtime.evaluate", &asked);
            let value = &found["result"]["result"]["value"];
            if let (Some(x), Some(y)) = (value[0].as_f64(), value[1].as_f64()) {
                return (x, y);
            }
            assert!(Instant::now() < deadline, "no {find}: {found}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn mouse(&mut self, kind: &str, (x, y): (f64, f64), buttons: u8) {
        let event = json!({
            "type": kind, "x": x, "y": y, "button": "left", "buttons": buttons, "clickCount": 1,
        });
        self.order("Input.dispatchMouseEvent", &event);
    }

    /// Presses the button at one place, and releases it at another.
    fn drag(&mut self, from: (f64, f64), to: (f64, f64)) {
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

#[test]
fn a_drag_moves_a_process() {
    if tool("chromium").is_none() {
        return eprintln!("NOT RUN: chromium is not installed");
    }
    let mut cluster = Cluster::empty();
    let address = free_address();
    cluster.add(&format!("web = \"{address}\"\n[balance]\nmigrate = false"));
    cluster.add("");
    cluster.await_up(2);
    let home = cluster.node(1);
    let mut job = home.spawn("mosexec", &["--", "sleep", "60"]);
    let url = home.mosctl(&["web"]).ok();
    let mut browser = Browser::open(url.trim()).expect("chromium in the PATH");
    let of_process = format!(
        "[...document.querySelectorAll('.box')].find(box => box.process?.pid === {})",
        job.id()
    );
    let lane = "document.querySelector('.lane[data-node=n2]')";
    let (from, to) = (browser.middle_of(&of_process), browser.middle_of(lane));
    browser.drag(from, to);
    let deadline = Instant::now() + PATIENCE;
    while home.places(std::slice::from_ref(&job)) != [">n2"] {
        assert!(Instant::now() < deadline, "it stays, though dragged");
        std::thread::sleep(Duration::from_millis(50));
    }
    // The page shows it there, too.
    browser.middle_of(&format!("{lane}.contains({of_process}) && {of_process}"));
    drop(browser);
    job.kill().expect("a job of ours");
    let _ = job.wait();
}
