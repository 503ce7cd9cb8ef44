//! The web page of a node.

use std::time::{Duration, Instant};

use homenode_tests::PATIENCE;
use homenode_tests::http::{exchange, free_address};
use serde_json::Value;
use testbed::cluster::Cluster;

/// The page of a node, as a browser knows it.
struct Page {
    address: String,
    token: String,
}

impl Page {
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
        let answer = self.ask_as_page(&format!("GET {path}"));
        let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
        assert!(head.starts_with("HTTP/1.1 200 "), "{answer}");
        serde_json::from_str(body).expect("JSON")
    }

    /// Waits until a process runs on this node, as the page shows it.
    fn await_host(&self, pid: u32, host: &str) {
        self.await_that(host, || {
            let state = self.json("/api/state");
            let processes = state["processes"].as_array().expect("a list");
            let process = processes.iter().find(|process| process["pid"] == pid);
            process.is_some_and(|process| process["host"] == host)
        });
    }

    fn await_that(&self, what: &str, is_so: impl Fn() -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !is_so() {
            let state = self.json("/api/state");
            assert!(Instant::now() < deadline, "no {what}: {state:#}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[test]
fn a_request_moves_a_process() {
    let address = free_address();
    let mut cluster = Cluster::empty();
    cluster.add(&format!("web = \"{address}\"\n[balance]\nmigrate = false"));
    cluster.add("");
    cluster.await_up(2);
    let home = cluster.node(1);
    let url = home.mosctl(&["web"]).ok();
    let (shown, token) = url.trim().split_once("/#").expect("a token");
    assert_eq!(shown, format!("http://{address}"));
    let page = Page {
        address,
        token: token.to_owned(),
    };
    let job = home.spawn("mosexec", &["--", "sleep", "600"]);
    let pid = job.id();
    page.await_host(pid, "n1");
    let answer = page.ask_as_page(&format!("POST /api/move/{pid}/n2"));
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert!(answer.contains("has moved to node n2"), "{answer}");
    let places = home.places(std::slice::from_ref(&job));
    assert_eq!(places, [">n2"]);
    page.await_host(pid, "n2");
    let state = page.json("/api/state");
    assert_eq!(state["node"], "n1");
    assert_eq!(state["nodes"].as_array().map(Vec::len), Some(2));
    let events = state["events"].to_string();
    assert!(events.contains("by hand, on the web page"), "{events}");
    page.await_that("a history of n1", || {
        page.json("/api/history")["nodes"]["n1"].is_array()
    });
    // What may not be: each leaves the process where it is.
    let (address, token) = (&page.address, &page.token);
    let wrong = "0".repeat(token.len());
    let own = format!("Host: {address}\r\n");
    let right = format!("Authorization: Bearer {token}\r\n");
    let home_again = format!("POST /api/move/{pid}/n1");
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
        (format!("GET /api/move/{pid}/n1"), 405),
        (format!("POST /api/move/{pid}/n9"), 404),
        (format!("POST /api/move/{}/n1", std::process::id()), 404),
        ("POST /api/move/x/n1".to_owned(), 404),
        ("GET /other".to_owned(), 404),
    ] {
        let answer = page.ask_as_page(&request);
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")),
            "{request}: {answer}"
        );
    }
    assert_eq!(home.places(std::slice::from_ref(&job)), [">n2"]);
    // The page itself has no secret.
    let answer = page.ask("GET /", &own);
    assert!(answer.contains("content-security-policy: default-src 'none'; script-src 'nonce-"));
    assert!(answer.contains("<title>Homenode</title>") && !answer.contains(token.as_str()));
    let long = format!("{own}X: {}\r\n", "x".repeat(1 << 20));
    assert!(!page.ask("GET /", &long).starts_with("HTTP/1.1 200"));
    let _ = home.run("migrate", &[&pid.to_string(), "home"]).ok();
    let ended = std::process::Command::new("kill")
        .arg(pid.to_string())
        .status();
    assert!(ended.expect("kill").success());
    let _ = job.wait_with_output();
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
