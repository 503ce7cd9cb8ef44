//! `--there`: directories of the host in a job. The host is this machine, so `host/` stands for its disk.

use testbed::cluster::Cluster;

use super::{output, run};

#[test]
fn a_directory_of_the_host_hides_that_of_home_and_nothing_of_it_crosses() {
    let said = output(
        r#"mkdir -p host/data project/data; cd project; echo host > ../host/data/given; echo home > data/given
        $W -q --there data=host/data --there out=~/host/out --stats ../stats sh -c '
            ls; cat data/given -; head -c 20000000 /dev/urandom > out/big; flock out/big cp out/big data; mv out/big out/moved
            stat -fc %T out | grep -c fuse; echo small > out/small; mv out/small .' < data/given
        find . ../host -type f | sort; ls; python3 -c 'import json; print(json.load(open("../stats"))["whole"]["received_bytes"] < 1e5)'
        $W ls"#,
    );
    let files = "../host/data/big\n../host/data/given\n../host/out/moved\n./data/given\n./small\n";
    assert_eq!(
        said,
        format!("data\nout\nhost\nhome\n0\n{files}data\nsmall\nTrue\ndata\nsmall\n")
    );
}

#[test]
fn directories_that_home_lacks_lead_to_those_of_the_host() {
    let said = output(
        r#"mkdir a b; touch a/1 b/2
        $W --there /only-there/me/a=a --there /only-there/b=b sh -c '
            ls / | grep only; ls -l /only-there > /dev/null; find /only-there | sort; cd /only-there/me/a/../..; pwd -P; touch new 2> /dev/null || echo refused'
        test ! -e /only-there"#,
    );
    let found =
        ["", "/b", "/b/2", "/me", "/me/a", "/me/a/1"].map(|path| format!("/only-there{path}\n"));
    assert_eq!(
        said,
        format!("only-there\n{}/only-there\nrefused\n", found.concat())
    );
}

#[test]
fn tools_can_remove_the_directory_and_make_it_again() {
    let said = output(
        r#"$W --there build sh -ec 'mkdir build; mkdir -p build/a/b; rmdir build 2>&1 | grep -o "not empty"; mkdir build 2>&1 | grep -o exists
            rm -rf build/; mkdir build; touch build/x; python3 -c "import shutil; shutil.rmtree(\"build\")"; ls -A build
            mkdir -p other/build; rmdir other/build; ls other'"#,
    );
    assert_eq!(said, "not empty\nexists\n");
}

#[test]
fn what_home_does_to_the_name_does_not_reach_the_job() {
    let said = output(
        r#"mkdir -p project/target; cd project
        $W --there target sh -c 'echo kept > target/file; ls > begun; until [ -e go ]; do sleep 0.02; done; cat target/file' &
        await '[ -e begun ]'; rmdir target; echo home > target; touch go; wait $!
        cd ..; mv project old; mkdir project; cd project; $W --there target cat target/file; ls -A"#,
    );
    assert_eq!(said, "kept\nkept\n");
}

#[test]
fn a_lasting_directory_belongs_to_its_project_until_it_is_removed() {
    let said = run(
        r#"mkdir -p one/below two; echo 'there = ["target"]' | tee one/.homenode.toml > two/.homenode.toml
        (cd one; $W --linger 0 sh -c 'mkdir target/a; echo one > target/a/file; chmod 500 target/a'; cd below; $W cat ../target/a/file)
        (cd two; $W --linger 0 ls -A target)
        mosctl there | awk '{ print $2 }' | sed "s|$PWD/||"
        mosctl there --remove one/target; mosctl containers --end
        await 'mosctl there --remove one/target 2> /dev/null'; mosctl there --remove one/target
        await "mosctl there --remove $(mosctl there | awk 'NR == 2 { print $3 }') 2> /dev/null"
        await '[ -z "$(ls .local/state/homenode/there)" ]'"#,
    );
    let errors = Vec::from_iter(said.stderr.lines());
    assert!(
        errors[0].contains("a container shows it") && errors[1].contains("no directory is kept"),
        "{said:?}"
    );
    assert_eq!(said.ok(), "one\nPATH\none/target\ntwo/target\n");
}

#[test]
fn a_job_does_not_start_without_its_directories() {
    for (options, why) in [
        (
            "--there /only-there",
            "--whole on 2: --there /only-there: find the directory /only-there there: No such file",
        ),
        (
            "--there out/ckpt",
            "/out is missing here: make that directory first",
        ),
        (
            "--there a=/etc/passwd",
            "/etc/passwd there: Not a directory",
        ),
        ("--there /proc/1", "choose another path"),
    ] {
        let said = run(&format!("$W {options} echo run"));
        assert!(
            said.status == 125 && said.stdout.is_empty() && said.stderr.contains(why),
            "{said:?}"
        );
    }
}

#[test]
fn a_member_lends_only_what_its_configuration_lists() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true\nlend = ['/usr/share']");
    let whole = |option| {
        cluster.node(1).run(
            "mosexec",
            &[
                "--whole", "--on", "n2", "--linger", "0", option, "ls", "-d", "lent/doc",
            ],
        )
    };
    assert_eq!(whole("--there=lent=/usr/share").ok(), "lent/doc\n");
    for (option, why) in [
        ("--there=lent=/usr", "guests.lend"),
        ("--there=lent", "no lasting"),
        ("--gpu", "guests.gpu"),
        ("--host-network", "does not lend its network"),
    ] {
        let said = whole(option);
        assert!(said.status == 125 && said.stderr.contains(why), "{said:?}");
    }
}

#[test]
fn a_directory_that_had_to_be_made_is_named_once() {
    let said =
        output(r#"for _ in 1 2; do $W --there data=dtaa ls data 2>&1 | sed "s|$HOME/||"; done"#);
    assert_eq!(
        said,
        "mosexec: 2 had no directory dtaa: it has been made, and is empty\n"
    );
}

#[test]
fn a_login_of_root_is_blamed_only_for_a_directory_that_nobody_may_not_enter() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: it needs root");
    }
    let said = output(
        r#"mkdir -m 700 box; mkdir box/data; echo "HOME=$PWD/box exec sh" > login; export HOMENODE_SSH="sh $PWD/login"
        for there in /data=data /data=missing; do mosexec --whole --ssh box --there $there true 2>&1 | grep -c "root's login"; done
        true"#,
    );
    assert_eq!(said, "1\n0\n");
}
