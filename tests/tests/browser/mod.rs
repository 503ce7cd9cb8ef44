//! The web page of a node in Chromium.

mod chromium;

use nix::sys::signal::Signal;
use node::supervisor_process::children;
use serde_json::json;
use testbed::cluster::{Cluster, Node};

use crate::planned_ends::{daemon_of, signal};
use crate::web::{Job, Page, make_events};
use chromium::{Browser, first};

const N2: &str = ".node[data-node=n2]";

/// Two nodes, and the page of the first in a browser; `None`: there is none.
fn open() -> Option<(Cluster, Browser)> {
    let (cluster, page) = Page::of_two_nodes();
    let Some(mut browser) = Browser::open(&page.url()) else {
        eprintln!("NOT RUN: chromium is not installed");
        return None;
    };
    browser.await_text("#freshness", "Live");
    Some((cluster, browser))
}

/// Returns an expression for the first row that has a cell with each of these texts.
fn row(texts: &[&str]) -> String {
    let has_all = "every(text => [...row.cells].some(cell => cell.textContent === text))";
    format!(
        "[...document.querySelectorAll('.process')].find(row => {}.{has_all})",
        json!(texts)
    )
}

fn await_row(browser: &mut Browser, texts: &[&str]) {
    browser.until(&format!("!!{}", row(texts)));
}

fn sleeper(home: &Node, options: &[&str]) -> Job {
    Job::start(home, &[options, &["--", "sleep", "600"]].concat())
}

fn send(browser: &mut Browser, signal: &str) {
    browser.click(&first("#open-signal"));
    browser.value(&format!("{}.value = '{signal}'", first("#choice-options")));
    browser.click(&first("#choice-go"));
}

fn assert_contrast(browser: &mut Browser, picture: &str) {
    for scheme in ["dark", "light"] {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        browser.order("Emulation.setEmulatedMedia", &features);
        let found = browser.value(include_str!("contrast.js"));
        assert!(found["texts"].as_u64() > Some(20), "{found}");
        assert_eq!(found["faint"], json!([]), "{scheme}");
        browser.take_picture(&format!("{picture}-{scheme}"));
    }
}

#[test]
fn a_drag_moves_a_process_but_not_to_a_node_that_drains() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let (home, host) = (cluster.node(1), cluster.node(2));
    let job = sleeper(home, &[]);
    let _ = host.mosctl(&["drain"]).ok();
    browser.await_text(N2, "drains");
    browser.drag(&row(&["sleep 600"]), &first(N2));
    browser.await_text("#said", "cannot move to n2: n2 drains");
    assert_contrast(&mut browser, "drains");
    let _ = host.mosctl(&["undrain"]).ok();
    browser.until(&format!("!{}.innerText.includes('drains')", first(N2)));
    browser.drag(&row(&["sleep 600"]), &first(N2));
    await_row(&mut browser, &["sleep 600", "n2"]);
    assert_eq!(job.place(home), ">n2");
    // And back, by the keyboard.
    browser.press("Enter");
    assert_contrast(&mut browser, "dialog");
    browser.press("Enter");
    browser.await_text("#events", "has moved to node n1");
    assert_eq!(job.place(home), "-");
}

#[test]
fn text_of_users_stays_text() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let (home, markup) = (cluster.node(1), "<img src=x onerror=alert(1)>");
    let script =
        r#"mkdir "$0"; cd "$0"; cp /bin/sh '<i>a b'; exec './<i>a b' -c 'sleep 600; :' "$0""#;
    let _job = Job::start(home, &["--", "sh", "-c", script, markup]);
    let directory = home
        .directory()
        .canonicalize()
        .expect("a directory")
        .join(markup);
    let command = format!("'./<i>a b' -c 'sleep 600; :' '{markup}'");
    browser.drag(
        &row(&["<i>a b", &directory.to_string_lossy(), &command]),
        &first(N2),
    );
    browser.await_text("#events", "<i>a b[");
    browser.await_text("#details", &command);
    browser.press("Delete");
    browser.await_text("#choice", markup);
    assert_eq!(
        browser.value("document.querySelectorAll('img, i').length"),
        0
    );
}

#[test]
fn the_page_recovers_from_a_restart_and_has_each_event_once() {
    let Some((mut cluster, mut browser)) = open() else {
        return;
    };
    let job = sleeper(cluster.node(1), &[]);
    await_row(&mut browser, &["sleep 600"]);
    job.migrate(cluster.node(1), "n2");
    browser.await_text("#events", "moved n1 → n2");
    cluster.node_mut(1).kill();
    browser.await_text("#warning", "the daemon cannot be reached");
    let home = cluster.node_mut(1);
    home.start();
    // More than the last run has had, and than fit on the page at first.
    make_events(home, 130);
    browser.await_text("#freshness", "Live");
    assert_eq!(browser.text("#warning"), "");
    job.migrate(home, "home");
    browser.await_text("#events", "moved n2 → n1");
    browser.click(&format!("({0}.scrollIntoView(), {0})", first("#earlier")));
    browser.await_text("#events", "The daemon has restarted");
    let events = browser.text("#events");
    let parts = [
        "moved n1 → n2",
        "the daemon has started",
        "takes guests again",
        "no longer has",
    ];
    assert_eq!(
        parts.map(|part| events.matches(part).count()),
        [1, 2, 130, 0],
        "{events}"
    );
}

#[test]
fn a_daemon_that_hangs_is_noticed() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let _job = sleeper(cluster.node(1), &[]);
    await_row(&mut browser, &["sleep 600"]);
    let daemon = daemon_of(cluster.node(1));
    signal(daemon, Signal::SIGSTOP);
    browser.await_text("#warning", "the daemon does not answer");
    browser.await_text("#freshness", " s old");
    await_row(&mut browser, &["sleep 600"]);
    assert_contrast(&mut browser, "hangs");
    signal(daemon, Signal::SIGCONT);
    browser.await_text("#freshness", "Live");
    assert_eq!(browser.text("#warning"), "");
}

#[test]
fn the_processes_of_a_host_that_has_left_are_still_shown() {
    let Some((mut cluster, mut browser)) = open() else {
        return;
    };
    let _job = sleeper(cluster.node(1), &["--on", "n2", "--lock"]);
    await_row(&mut browser, &["sleep 600", "n2"]);
    let _ = cluster.node(2).mosctl(&["leave"]).ok();
    cluster.node_mut(2).await_end();
    browser.await_text(N2, "not in the cluster");
    assert_contrast(&mut browser, "left");
    browser.drag(&row(&["sleep 600", "n2"]), &first(".node[data-node=n1]"));
    browser.await_text(".node[data-node=n1]", "1 process");
    browser.until(&format!("!{}", first(N2)));
}

#[test]
fn a_whole_job_is_shown_and_takes_a_signal() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let job = sleeper(cluster.node(1), &["--whole", "--on", "n2", "--linger", "0"]);
    let whole = row(&["sleep 600", "n1", "n2", "whole"]);
    browser.drag(&whole, &first(".node[data-node=n1]"));
    browser.await_text("#said", "a whole job or a task does not move");
    assert_contrast(&mut browser, "whole");
    send(&mut browser, "SIGTERM");
    assert_eq!(job.end(), 143);
    browser.await_text("#empty", "No job is running");
}

#[test]
fn a_thousand_processes_are_sorted_filtered_and_signalled() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let script = "for n in $(seq 1000 1999); do sleep $n & done; wait";
    let _job = Job::start(cluster.node(1), &["--", "sh", "-c", script]);
    await_row(&mut browser, &["sleep"]);
    browser.enter("#filter", "sleep");
    browser.await_text("#count", "1,001 processes");
    for _ in ["ascending", "descending"] {
        browser.click(&first("[data-column=command] button"));
    }
    let top = format!("{}.lastChild.textContent", first(".process"));
    browser.until(&format!("{top} === 'sleep 1999'"));
    let rows = browser.value("document.querySelectorAll('.process').length");
    assert!(
        (20..100).contains(&rows.as_u64().expect("a number")),
        "{rows}"
    );
    browser.click(&row(&["sleep 1999"]));
    assert_contrast(&mut browser, "thousand");
    browser.press("End");
    await_row(&mut browser, &["sleep 1000"]);
    browser.await_text("#details", script);
    browser.enter("#filter", "SLEEP n1 no-such-word");
    browser.await_text("#empty", "No process passes");
    browser.enter("#filter", "sleep");
    browser.click(&row(&["sleep 1999"]));
    browser.press("Ctrl+a");
    send(&mut browser, "SIGSTOP");
    browser.await_text("#said", "1,001 of 1,001 processes have got SIGSTOP");
    browser.enter("#filter", "stopped");
    browser.until(&format!(
        "{}.innerText.startsWith('1,001 processes')",
        first("#count")
    ));
    let narrow = json!({ "width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": false });
    browser.order("Emulation.setDeviceMetricsOverride", &narrow);
    assert_eq!(
        browser.value("document.documentElement.scrollWidth <= 390"),
        true
    );
    browser.take_picture("narrow");
}

#[test]
fn the_dialog_of_the_token_explains_its_errors() {
    let (_cluster, page) = Page::of_two_nodes();
    let url = page.url();
    let Some(mut browser) = Browser::open(url.split('#').next().expect("an address")) else {
        return eprintln!("NOT RUN: chromium is not installed");
    };
    browser.until(&format!("{}.open", first("#login")));
    for (text, selector, said) in [
        ("hello", "#login-error", "That is no token"),
        (
            &"0".repeat(64),
            "#login-error",
            "The daemon refuses this token",
        ),
        (&url, "#freshness", "Live"),
    ] {
        browser.enter("#login-token", text);
        browser.click(&first("#login button"));
        browser.await_text(selector, said);
    }
    assert_eq!(browser.value(&format!("{}.open", first("#login"))), false);
}

#[test]
fn the_processes_of_a_lost_host_are_unknown_and_their_end_is_an_event() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let home = cluster.node(1);
    let job = sleeper(home, &["--on", "n2", "--lock"]);
    await_row(&mut browser, &["sleep 600", "n2"]);
    let runtimes = children(daemon_of(cluster.node(2)));
    runtimes
        .iter()
        .for_each(|pid| signal(*pid, Signal::SIGSTOP));
    await_row(&mut browser, &["sleep 600", "unknown"]);
    assert!(home.run("mosps", &[]).ok().contains("silent-host"));
    browser.click(&row(&["sleep 600"]));
    send(&mut browser, "SIGUSR1");
    browser.await_text("#said", "which waits until node n2 answers");
    runtimes
        .iter()
        .for_each(|pid| signal(*pid, Signal::SIGKILL));
    browser.await_text("#events", "has ended with node n2");
    assert_ne!(job.end(), 0);
}

#[test]
fn a_whole_job_gets_a_signal_that_was_sent_while_its_host_was_silent() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let job = sleeper(cluster.node(1), &["--whole", "--on", "n2", "--linger", "0"]);
    browser.click(&row(&["sleep 600", "whole"]));
    for (name, state) in [("SIGSTOP", "stopped"), ("SIGCONT", "sleeping")] {
        send(&mut browser, name);
        await_row(&mut browser, &["sleep 600", state]);
    }
    let runtimes = children(daemon_of(cluster.node(2)));
    runtimes
        .iter()
        .for_each(|pid| signal(*pid, Signal::SIGSTOP));
    await_row(&mut browser, &["sleep 600", "unknown"]);
    send(&mut browser, "SIGTERM");
    browser.await_text("#said", "SIGTERM, which waits until node n2 answers");
    runtimes
        .iter()
        .for_each(|pid| signal(*pid, Signal::SIGCONT));
    assert_eq!(job.end(), 143);
}

#[test]
fn a_whole_job_is_found_by_its_kind_and_a_program_is_not_mistaken_for_a_state() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let home = cluster.node(1);
    let _whole = sleeper(home, &["--whole", "--on", "n2", "--linger", "0"]);
    let _other = Job::start(home, &["--", "tail", "-f", "/dev/null"]);
    await_row(&mut browser, &["sleep 600", "whole"]);
    await_row(&mut browser, &["tail", "sleeping"]);
    for word in ["sleep", "whole"] {
        browser.enter("#filter", word);
        browser.until(&format!("!{} && !!{}", row(&["tail"]), row(&["sleep 600"])));
    }
    let narrow = json!({ "width": 400, "height": 800, "deviceScaleFactor": 1, "mobile": false });
    browser.order("Emulation.setDeviceMetricsOverride", &narrow);
    let node = format!(
        "[...{}.cells].find(it => it.textContent === 'n2')",
        row(&["sleep 600"])
    );
    browser.until(&format!("{node}.getBoundingClientRect().right <= 400"));
}

#[test]
fn a_process_that_was_stopped_in_its_sleep_moves_unless_the_node_drains() {
    let Some((cluster, mut browser)) = open() else {
        return;
    };
    let (home, host) = (cluster.node(1), cluster.node(2));
    let job = sleeper(home, &[]);
    let _embedded = Job::start(
        home,
        &["--embedded", "2", "--on", "2", "--", "sleep", "601"],
    );
    await_row(&mut browser, &["sleep 601"]);
    browser.click(&row(&["sleep 600"]));
    for (name, state) in [("SIGSTOP", "stopped"), ("SIGCONT", "sleeping")] {
        send(&mut browser, name);
        await_row(&mut browser, &["sleep 600", state]);
    }
    let _ = host.mosctl(&["drain"]).ok();
    browser.await_text(N2, "drains");
    browser.click(&first("#open-move"));
    browser.await_text("#said", "cannot move: n2 drains.");
    let _ = host.mosctl(&["undrain"]).ok();
    browser.until(&format!("!{}.innerText.includes('drains')", first(N2)));
    browser.click(&first("#open-move"));
    browser.double_click(&first("#choice-go"));
    await_row(&mut browser, &["sleep 600", "n2"]);
    browser.await_text("#details", "sleep 600");
    assert_eq!(job.place(home), ">n2");
}
