//! The web page of a node.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Child;
use std::time::{Duration, Instant};

use homenode_tests::PATIENCE;
use homenode_tests::http::{exchange, free_address};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use testbed::cluster::{Cluster, Node};

use crate::planned_ends::signal;

/// A job, which is killed with its children when this is dropped.
pub(crate) struct Job(Child);

impl Job {
    pub(crate) fn start(home: &Node, arguments: &[&str]) -> Job {
        Job(home.spawn("mosexec", arguments))
    }

    pub(crate) fn place(&self, home: &Node) -> String {
        home.places(std::slice::from_ref(&self.0)).remove(0)
    }

    pub(crate) fn migrate(&self, home: &Node, to: &str) {
        let _ = home.run("migrate", &[&self.0.id().to_string(), to]).ok();
    }

    /// Waits for its end, and returns its status as a shell shows it.
    pub(crate) fn end(mut self) -> i32 {
        let status = self.0.wait().expect("a child of ours");
        status
            .code()
            .unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            for child in node::supervisor_process::children(self.0.id()) {
                signal(child, Signal::SIGKILL);
            }
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

/// The page of a node, as a browser knows it.
pub(crate) struct Page {
    address: String,
    token: String,
}

impl Page {
    /// Starts two nodes, of which the first has a page and moves nothing by itself.
    pub(crate) fn of_two_nodes() -> (Cluster, Page) {
        let address = free_address();
        let mut cluster = Cluster::empty();
        cluster.add(&format!("web = \"{address}\"\n[balance]\nmigrate = false"));
        cluster.add("[guests]\nwhole = true");
        cluster.await_up(2);
        let url = cluster.node(1).mosctl(&["web"]).ok();
        let (shown, token) = url.trim().split_once("/#").expect("a token");
        assert_eq!(shown, format!("http://{address}"));
        let token = token.to_owned();
        (cluster, Page { address, token })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/#{}", self.address, self.token)
    }

    /// Sends a request with these headers, each with its end.
    fn ask(&self, request: &str, headers: &str) -> String {
        let text = format!("{request} HTTP/1.1\r\n{headers}\r\n");
        exchange(&self.address, text.as_bytes())
    }

    /// Sends a request as the page itself does.
    fn ask_as_page(&self, request: &str) -> String {
        let (address, token) = (&self.address, &self.token);
        let headers = format!(
            "Host: {address}\r\nOrigin: http://{address}\r\nSec-Fetch-Site: same-origin\r\n\
             Authorization: Bearer {token}\r\n"
        );
        self.ask(request, &headers)
    }

    fn json(&self, path: &str) -> Value {
        let ask = || self.ask_as_page(&format!("GET {path}"));
        // 503: the first sample is not complete yet.
        let mut answers = std::iter::repeat_with(ask).take(30);
        let answer = answers
            .find(|answer| !answer.starts_with("HTTP/1.1 503 "))
            .expect("a sample");
        let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
        assert!(head.starts_with("HTTP/1.1 200 "), "{answer}");
        serde_json::from_str(body).expect("JSON")
    }

    /// Waits until the page has a process with all these fields, and returns it.
    fn await_process(&self, fields: &Value) -> Value {
        let has_all = |process: &&Value| {
            let mut fields = fields.as_object().into_iter().flatten();
            fields.all(|(name, value)| process[name] == *value)
        };
        let mut found = None;
        self.await_that(&fields.to_string(), || {
            let state = self.json("/api/state");
            found = state["processes"]
                .as_array()
                .expect("a list")
                .iter()
                .find(has_all)
                .cloned();
            found.is_some()
        });
        found.expect("a process")
    }

    /// Does something to a process, and waits for an event with this `outcome`.
    fn act(&self, verb: &str, process: &Value, object: &str, outcome: &str) {
        let answer = self.ask_as_page(&format!("POST /api/{verb}/{}/{object}", id(process)));
        assert!(answer.starts_with("HTTP/1.1 20"), "{answer}");
        self.await_that(outcome, || self.events().contains(outcome));
    }

    fn events(&self) -> String {
        self.json("/api/events/none/0").to_string()
    }

    fn await_that(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !is_so() {
            let state = self.json("/api/state");
            assert!(Instant::now() < deadline, "no {what}: {state:#}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn id(process: &Value) -> String {
    format!("{}/{}", process["pid"], process["began"])
}

/// Has the daemon of a node record so many pairs of events.
pub(crate) fn make_events(node: &Node, pairs: usize) {
    let _ = node
        .script(&format!(
            "for _ in $(seq {pairs}); do mosctl drain; mosctl undrain; done"
        ))
        .ok();
}

#[test]
fn a_request_moves_a_process() {
    let (cluster, page) = Page::of_two_nodes();
    let home = cluster.node(1);
    let job = Job::start(home, &["--", "sleep", "600"]);
    let pid = job.0.id();
    let process = page.await_process(&json!({ "pid": pid, "host": "n1", "name": "sleep" }));
    let id = id(&process);
    page.act(
        "move",
        &process,
        "n2",
        "has moved to node n2: by hand, on the web page",
    );
    assert_eq!(job.place(home), ">n2");
    page.await_process(&json!({ "pid": pid, "host": "n2" }));
    let state = page.json("/api/state");
    assert_eq!(state["node"], "n1");
    assert_eq!(state["nodes"].as_array().map(Vec::len), Some(2));
    page.await_that("a history of n1", || {
        page.json("/api/history")["nodes"]["n1"].is_array()
    });
    // What may not be: each leaves the process where it is.
    let (address, token) = (&page.address, &page.token);
    let wrong = "0".repeat(token.len());
    let own = format!("Host: {address}\r\n");
    let right = format!("Authorization: Bearer {token}\r\n");
    let home_again = format!("POST /api/move/{id}/n1");
    for (headers, status) in [
        (own.clone(), 401),
        (format!("{own}Authorization: Bearer {wrong}\r\n"), 401),
        (format!("{own}{right}Origin: http://evil.example\r\n"), 403),
        (format!("{own}{right}Sec-Fetch-Site: cross-site\r\n"), 403),
        (format!("Host: evil.example\r\n{right}"), 403),
        (right.clone(), 403),
    ] {
        let answer = page.ask(&home_again, &headers);
        let expected = format!("HTTP/1.1 {status} ");
        assert!(answer.starts_with(&expected), "{headers}: {answer}");
    }
    for (request, status) in [
        (format!("GET /api/move/{id}/n1"), 405),
        (format!("POST /api/move/{id}/n9"), 404),
        (format!("POST /api/move/{}/0/n1", std::process::id()), 404),
        ("POST /api/move/x/0/n1".to_owned(), 404),
        (format!("GET /api/signal/{id}/SIGKILL"), 405),
        (format!("POST /api/signal/{id}/SIGNONE"), 404),
        (format!("POST /api/signal/{id}0/SIGKILL"), 404),
        ("GET /other".to_owned(), 404),
    ] {
        let answer = page.ask_as_page(&request);
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{request}: {answer}"
        );
    }
    assert_eq!(job.place(home), ">n2");
    // The page itself has no secret.
    let answer = page.ask("GET /", &own);
    assert!(answer.contains("content-security-policy: default-src 'none'; script-src 'nonce-"));
    assert!(answer.contains("<title>Homenode</title>") && !answer.contains(token.as_str()));
    let long = format!("{own}X: {}\r\n", "x".repeat(1 << 20));
    assert!(!page.ask("GET /", &long).starts_with("HTTP/1.1 200"));
    job.migrate(home, "home");
    page.await_that("its return", || page.events().contains("moved n2 → n1"));
    assert!(
        !page.events().contains("moved n1 → n2"),
        "that move has its own event"
    );
    let _ = cluster.node(2).mosctl(&["drain"]).ok();
    page.await_that("a drain", || {
        page.json("/api/state")["nodes"][1]["state"] == "drains"
    });
    let answer = page.ask_as_page(&format!("POST /api/move/{id}/n2"));
    assert!(answer.contains("stays: node n2 drains"), "{answer}");
    page.act("signal", &process, "SIGTERM", "has got SIGTERM");
    assert_eq!(job.end(), 143);
}

#[test]
fn a_process_is_described_even_when_its_host_has_left() {
    let (mut cluster, page) = Page::of_two_nodes();
    let script = "mkdir 'my tools'; cd 'my tools'; cp /bin/sleep nap; exec '../my tools/nap' 600";
    let _job = Job::start(
        cluster.node(1),
        &["--on", "n2", "--lock", "--", "sh", "-c", script],
    );
    let directory = cluster
        .node(1)
        .directory()
        .canonicalize()
        .expect("a directory");
    let fields = json!({
        "name": "nap", "home": "n1", "host": "n2", "kind": "ordinary", "command": "'../my tools/nap' 600",
        "directory": directory.join("my tools"),
    });
    page.await_that("a share of memory", || {
        page.await_process(&fields)["share"].as_f64() > Some(0.0)
    });
    let _ = cluster.node(2).mosctl(&["leave"]).ok();
    cluster.node_mut(2).await_end();
    page.await_that("one node", || page.json("/api/state")["nodes"][1].is_null());
    page.await_process(&fields);
    assert!(page.events().contains("node n2 is no longer a member"));
}

#[test]
fn a_job_that_does_not_answer_keeps_its_processes_and_makes_no_event() {
    let (cluster, page) = Page::of_two_nodes();
    let home = cluster.node(1);
    let job = Job::start(home, &["--", "sleep", "600"]);
    page.await_process(&json!({ "name": "sleep" }));
    job.migrate(home, "n2");
    page.await_that("its move", || page.events().contains("moved n1 → n2"));
    let status = sys::proc_text::status(job.0.id().cast_signed());
    let proxy =
        sys::proc_text::status_field(&status, "TracerPid:").and_then(|pid| pid.parse().ok());
    let proxy = proxy.expect("its home proxy");
    signal(proxy, Signal::SIGSTOP);
    page.await_process(&json!({ "name": "sleep", "is_old": true }));
    signal(proxy, Signal::SIGCONT);
    page.await_process(&json!({ "name": "sleep", "is_old": false }));
    job.migrate(home, "home");
    page.await_that("its return", || page.events().contains("moved n2 → n1"));
    assert_eq!(page.events().matches("moved n1 → n2").count(), 1);
}

#[test]
fn a_restart_keeps_the_token_and_invents_no_move() {
    let (mut cluster, page) = Page::of_two_nodes();
    let home = cluster.node_mut(1);
    let [early, late] = ["600", "601"].map(|time| Job::start(home, &["--", "sleep", time]));
    page.await_process(&json!({ "command": "sleep 600" }));
    early.migrate(home, "n2");
    home.kill();
    home.start();
    cluster.await_up(2);
    let home = cluster.node_mut(1);
    page.await_process(&json!({ "command": "sleep 601" }));
    late.migrate(home, "n2");
    // The sample that finds the second move has seen the first process, too.
    page.await_that("a move", || {
        page.events()
            .contains(&format!("[{}] moved n1 → n2", late.0.id()))
    });
    assert_eq!(
        page.events().matches("moved").count(),
        1,
        "{}",
        page.events()
    );
    let file = home.directory().join("state/web-token");
    assert_eq!(
        fs::metadata(&file).expect("the token").mode() & 0o777,
        0o600
    );
    fs::remove_file(file).expect("the token");
    home.kill();
    home.start();
    assert!(
        page.ask_as_page("GET /api/state")
            .starts_with("HTTP/1.1 401 ")
    );
}

#[test]
fn a_page_gets_exactly_the_events_that_it_lacks() {
    let (cluster, page) = Page::of_two_nodes();
    make_events(cluster.node(1), 40);
    let answer = page.ask("GET /api/state", "Host: localhost\r\n");
    let run = answer
        .lines()
        .find_map(|line| line.strip_prefix("homenode-run: "));
    for (run, first) in [(run.expect("a run"), 4), ("another", 1)] {
        let events = page.json(&format!("/api/events/{run}/3"));
        let events = events.as_array().expect("a list");
        assert!(events.len() >= 78, "{events:?}");
        assert!(
            events
                .iter()
                .zip(first..)
                .all(|(event, number)| event["number"] == number)
        );
    }
}

#[test]
fn whole_jobs_and_tasks_are_listed_and_take_signals() {
    let (cluster, page) = Page::of_two_nodes();
    let home = cluster.node(1);
    let whole = ["--whole", "--on", "n2", "--linger", "0", "sleep", "600"];
    let script = "#!/usr/bin/python3\nimport sys, time\nwhile time.process_time() < 0.15 or sys.argv[1:]: pass";
    fs::write(home.directory().join("task"), script).expect("a file of our own");
    let twice = "chmod +x task; ./task; ./task waits; exit $?";
    let tasks = [
        "--tasks",
        "--spare-home",
        "--embedded",
        "2",
        "--linger",
        "0",
        "bash",
        "-c",
        twice,
    ];
    for (arguments, command) in [
        (&whole[..], "sleep 600"),
        (&tasks, "/usr/bin/python3 ./task waits"),
    ] {
        let job = Job::start(home, arguments);
        let process =
            page.await_process(&json!({ "kind": "whole", "command": command, "is_away": true }));
        let answer = page.ask_as_page(&format!("POST /api/move/{}/n1", id(&process)));
        assert!(answer.contains("does not move"), "{answer}");
        page.act(
            "signal",
            &process,
            "SIGTERM",
            &format!("[{}] has been sent SIGTERM", process["pid"]),
        );
        assert_eq!(job.end(), 143);
    }
}

#[test]
fn there_is_no_page_unless_it_is_configured() {
    let cluster = Cluster::of(1, "");
    let said = cluster.node(1).mosctl(&["web"]);
    assert_eq!(said.status, 1);
    assert!(
        said.stderr.contains("set web = \"127.0.0.1:9747\""),
        "{said:?}"
    );
}
