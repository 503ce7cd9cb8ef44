//! Each side sees the other's files as it would natively: dates, closes, access control lists and terminals.

use super::{as_natively, output};

#[test]
fn a_file_that_is_being_written_is_fresh_and_is_closed_once() {
    let said = as_natively(
        r#"rm -rf out; mkdir out; cat > watch.py <<'END'
import ctypes, os
libc = ctypes.CDLL(None); events = libc.inotify_init(); libc.inotify_add_watch(events, b"out", 8); print(flush=True)
while True:
    read = os.read(events, 32); name = read[16:].rstrip(b"\0").decode(); print(name, len(open("out/" + name).read()), flush=True)
    if name == "last": break
END
        : > taken; python3 watch.py >> taken & watcher=$!; await 'test -s taken'
        coproc $W sh -c 'exec 3> out/log; while read line; do echo $line >&3; echo; done; exec 3>&-; sync out/log'
        job=$!
        for line in one two three; do echo $line >&${COPROC[1]}; read -u ${COPROC[0]}; find out -mmin +1; done
        exec {COPROC[1]}>&-; wait $job; : > out/last; wait $watcher; cat taken"#,
    );
    assert_eq!(said, "\nlog 14\nlast 0\n");
}

#[test]
fn a_write_through_a_mapping_is_at_home_before_later_output() {
    let said = as_natively(
        r#"printf -- ---- > file; coproc $W python3 -c 'import ctypes, os, sys
libc = ctypes.CDLL(None); libc.mmap.restype = ctypes.c_void_p
file = os.open("file", os.O_RDWR); memory = libc.mmap(0, 4, 3, 1, file, 0); os.close(file)
for line in sys.stdin: ctypes.memmove(memory, line.encode(), 4); print(flush=True)'
        for word in $(seq 1000 1049); do echo $word >&${COPROC[1]}; read -u ${COPROC[0]}; cat file; done
        exec {COPROC[1]}>&-; wait"#,
    );
    assert_eq!(said, String::from_iter((1000..1050).map(|n| n.to_string())));
}

#[test]
fn files_have_their_times_of_creation() {
    as_natively(
        r#"rm -f old new; began=$(($(date +%s) - 1)); touch -d 2001-01-01 old; stat -c %w old > expected
        $W sh -c 'stat -c %w old | cmp - expected; touch new; echo $(($(stat -c %W new) >= $0))' $began"#,
    );
}

#[test]
fn access_control_lists_are_kept_changed_and_inherited() {
    let said = as_natively(
        r#"rm -rf files; mkdir files; cd files; other=$((UID == 0 ? 4321 : UID)); echo old > edited; chmod 600 edited
        setfacl -m u:$other:rw edited
        mkdir shared; setfacl -d -m u:$other:rwx,o::- shared
        list='getfacl -Rn * | sort | uniq -c; stat -c "%n %a" * */*'
        $W sh -c "cp -p edited copied; cp -p edited narrowed; chmod 640 narrowed; cp -p edited cleared; setfacl -b cleared; sed -i s/old/new/ edited
            umask 77; echo > shared/file; mkdir shared/dir; echo > plain; setfacl -m u:$other:r plain
            ls -l plain | cut -c 1-11; $list" > ../seen
        cat ../seen; eval "$list""#,
    );
    assert!(
        said.starts_with("-rw-r-----+\n") && said.contains("shared/file 660"),
        "{said}"
    );
}

#[test]
fn a_terminal_has_the_same_name_on_both_sides() {
    let said = output(
        r#"cat > job <<'END'
test "$($W tty)" = "$(tty)" && echo same; ls /dev/pts > taken
$W script -qc tty /dev/null < /dev/null | tr -dc 0-9 | grep -cxf taken
END
        exec 5< <(await 'test -e over')
        W=$W script -qc "script -qc 'script -qc \"bash job\" /dev/null' /dev/null" /dev/null <&5 | tr -d '\r'
        touch over"#,
    );
    assert_eq!(said, "same\n0\n");
}

#[test]
fn new_files_have_the_modes_that_a_file_server_gives_them() {
    let said = as_natively(
        r#"mkdir server share; printf '#!/bin/sh\nexec /usr/lib/openssh/sftp-server -u 027\n' > sftp; chmod +x sftp
        cat > script <<'END'
sshfs -o ssh_command=$PWD/sftp,allow_other here:$PWD/server share
$W sh -c 'cd share; for mask in 002 002 077; do umask $mask; n=$((n + 1)); : > f$n; mkdir d$n; stat -c %a f$n d$n; done'
stat -c %a server/*; mosctl containers --end; umount -l share
END
        W=$W unshare -rm sh script | xargs"#,
    );
    assert_eq!(said, "640 750 640 750 600 700 750 750 700 640 640 600\n");
}

#[test]
fn new_files_and_old_ones_are_the_users_on_a_share_that_shows_another_id() {
    let said = as_natively(
        r#"mkdir server share; printf '#!/bin/sh\nexec /usr/lib/openssh/sftp-server\n' > sftp; chmod +x sftp
        echo old | tee server/file > server/private; chmod 600 server/private; cat > script <<'END'
sshfs -o ssh_command=$PWD/sftp,allow_other,uid=7,gid=7 here:$PWD/server share
setpriv --reuid 8 --regid 8 --clear-groups $W sh -c '
    cd share; cat private; echo more >> file; echo new > made; chmod 640 file; touch -d 2001-01-01 file; stat -c %a private'
cat server/file server/made; stat -c '%a %.4y' server/file; umount -l share
END
        chmod 777 .; W="${W/mosexec/mosexec --linger 0}" unshare -m sh script | xargs"#,
    );
    assert_eq!(said, "old 600 old more new 640 2001\n");
}
