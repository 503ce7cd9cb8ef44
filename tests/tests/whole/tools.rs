//! What the tools know of whole jobs.

use node::api::job::Client;

use super::output;

#[test]
fn the_listed_ids_and_that_of_mosexec_are_known() {
    let said = output(
        r#"$W sleep 999 & await 'pid=$(mosps -o pid,command | awk "/ sleep 999/ { print \$1 }"); [ $pid ]'
        for id in $pid $!; do mosps --why $id | grep -c 'sleep 999.* as a whole'; mosctl dump $id | grep -c "^$pid .*state .*sleep 999"; done
        disown; kill $!"#,
    );
    assert_eq!(said, "1\n1\n1\n1\n");
}

#[test]
fn a_signal_reaches_only_the_process_that_was_listed() {
    let job = std::thread::spawn(|| output("$W sh -c 'sleep 998 & wait $!; echo $?' 2> /dev/null"));
    let find = || {
        let listings = node::api::job::ask_all(Client::list).ok()?;
        let mut all = listings
            .into_iter()
            .filter_map(|(_, listing)| listing.ok())
            .flat_map(|listing| listing.processes);
        all.find(|process| process.command == "sleep 998")
    };
    testbed::cluster::wait_for(|| find().is_some(), || "the job is not listed".to_owned());
    let process = find().unwrap();
    let send = |began, signal| {
        Client::of_whole(process.pid)
            .unwrap()
            .signal(process.pid, began, signal)
    };
    assert!(send(process.began + 1, libc::SIGKILL).is_err());
    send(process.began, libc::SIGTERM).unwrap();
    assert_eq!(job.join().unwrap(), "143\n");
}

#[test]
fn a_process_is_listed_with_its_working_directory() {
    let said = super::output(
        r#"mkdir 'a b'; $W sh -c 'cd "a b"; touch ready; exec sleep 999' & await 'test -e "a b/ready"'
        mosps --json | grep -c "\"directory\": \"$PWD/a b\""; kill $!; wait 2> /dev/null"#,
    );
    assert!(said.trim().parse::<u32>().unwrap() >= 1, "{said}");
}
