//! Which host takes a whole job, and what the user is told if none does.

use testbed::cluster::Cluster;

use super::run;

#[test]
fn a_member_takes_whole_jobs_only_if_its_configuration_says_so() {
    let mut cluster = Cluster::of(2, "");
    cluster.add("[guests]\nwhole = true");
    cluster.await_up(3);
    let home = cluster.node(1);
    let refused = home.run("mosexec", &["--whole", "--on", "n2", "touch", "file"]);
    assert_eq!(
        (refused.status, &*refused.stderr),
        (
            125,
            "mosexec: --whole on n2: it takes no whole jobs, until its mosd.toml has `whole = true` under [guests]\n"
        )
    );
    let said = home.script("test ! -e file; mosexec --whole -v --linger 0 sh -c 'id -u > file'; id -u | cmp - file; mosctl --config mosd.toml doctor | grep whole");
    assert!(said.stderr.contains("the whole job runs on n3"), "{said:?}");
    assert_eq!(said.ok(), "ok    n3 can run a job under --whole\n");
}

/// The member runs on this machine, so home's files are its files. But it has its own processes, cache and cgroup.
#[test]
fn a_container_gets_nothing_of_its_member() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let said = cluster.node(1).script(
        r#"cat > job <<'END'
awk '$2 != "/" && $3 == "fuse.homenode" { next } $2 !~ "^/(sys|dev/(null|zero|full|random|urandom|tty)$)" { print $2, $3 } $2 ~ "^/sys" && $4 !~ /^ro/' /proc/self/mounts
cat /proc/[0-9]*/comm | sort | grep -vx 'sh\|cat\|sort\|grep'
ls /sys/class/net /sys/class/net/*/device 2> /dev/null | grep -vx "eth0\|/sys/class/net:"; ls -A /dev | xargs
ls /proc/self/fd | xargs
for file in /proc/1/{exe,environ,mem,fd/0,root/} /proc/$PPID/{exe,environ,fd/0}; do (: < $file) 2> /dev/null && echo $file; done
umount -l /dev 2> /dev/null || mount -o remount,rw /sys 2> /dev/null || echo sealed
END
        mosexec --whole --on n2 --linger 0 bash job | grep -vx bash"#,
    );
    assert_eq!(
        said.ok(),
        "/ fuse.homenode\n/proc proc\n/dev tmpfs\n/dev/pts devpts\n/dev/shm tmpfs\n/dev/shm overlay\nhomenode-init\nhomenode-leader\nlo\n\
         fd full log null ptmx pts random shm stderr stdin stdout tty urandom zero\n0 1 2 3\nsealed\n"
    );
}

#[test]
fn a_member_that_is_emptied_keeps_no_container() {
    let cluster = Cluster::of(2, "[guests]\nwhole = true");
    let whole = || {
        cluster
            .node(1)
            .run("mosexec", &["--whole", "--on", "n2", "true"])
    };
    assert_eq!(whole().ok(), "");
    assert_eq!(cluster.node(2).mosctl(&["drain", "--wait"]).status, 0);
    let refused = whole();
    assert!(
        refused.status == 125 && refused.stderr.contains("it is drained"),
        "{refused:?}"
    );
}

#[test]
fn what_cannot_apply_is_refused_by_name() {
    for (options, words) in [
        (
            "--embedded 2 --survive",
            "'--whole' cannot be used with '--survive'",
        ),
        (
            "--embedded 2 --shuffle 5",
            "'--whole' cannot be used with '--shuffle <MS>'",
        ),
        (
            "--embedded 2 --fetch",
            "'--fetch' cannot be used with '[COMMAND]...'",
        ),
        (
            "--embedded 2 --on 1",
            "--whole needs another node than home",
        ),
        ("--embedded 2 --linger soon", "expected a time"),
        (
            "",
            "--whole needs a host: name one by `mosctl setup HOST` or --ssh",
        ),
    ] {
        let said = run(&format!("mosexec --whole {options} echo run"));
        assert!(
            said.status == 125 && said.stdout.is_empty() && said.stderr.contains(words),
            "{said:?}"
        );
    }
}

#[test]
fn a_host_that_cannot_serve_names_cause_and_remedy_in_one_line() {
    for (set_up, words) in [
        (
            "mount --bind /dev/null /proc/uptime",
            "systempaths=unconfined",
        ),
        (
            "mount -t tmpfs none /mnt; touch /mnt/null; mount --bind /dev/null /mnt/null; mount --move /mnt /dev",
            "modprobe fuse",
        ),
        (
            "echo 0 > /proc/sys/user/max_user_namespaces",
            "max_.*_namespaces",
        ),
    ] {
        let said = run(&format!(
            "unshare -rm sh -c '{set_up}; exec $0 echo run' \"$W\""
        ));
        assert!(
            said.status == 125
                && said.stdout.is_empty()
                && said.stderr.lines().count() == 1
                && said.stderr.contains(words),
            "{said:?}"
        );
    }
}
