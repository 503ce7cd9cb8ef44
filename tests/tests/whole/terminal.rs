//! The terminal, with job control.

use super::as_natively;

/// Types into an interactive bash: each step waits for a text, and then sends one. Prints the lines that begin with `=`.
fn session(steps: &str) -> String {
    as_natively(&format!(
        r#"export W; python3 - <<'END'
import fcntl, os, pty, re, struct, termios
pid, terminal = pty.fork()
if not pid: os.execvpe("bash", ["bash", "--norc", "--noediting", "-i"], dict(os.environ, PS1="> ", TERM="dumb"))
shown, seen = b"", 0
def resize(rows): fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", rows, 97, 0, 0))
def step(expected, typed):
    global shown, seen
    while expected.encode() not in shown[seen:]: shown += os.read(terminal, 9999)
    seen = shown.index(expected.encode(), seen) + len(expected)
    typed() if callable(typed) else os.write(terminal, typed.encode())
resize(31)
{steps}
step("> ", "exit\n"); os.waitpid(pid, 0)
print(*re.findall(rb"(?m)^(?:\^.)?(=.*)$", shown), b"secret" in shown, sep="\n")
END"#
    ))
}

#[test]
fn lines_modes_the_size_and_the_end_of_input_cross() {
    let said = session(
        r#"open("job", "w").write('''echo = $(stty size); read a; read b < /dev/tty; echo "= $a, $b"
stty -echo; echo = password; read c; stty echo; echo "= ${#c}"; echo = $(wc -c)
stty raw -echo; printf '= raw\\r\\n'; d=$(head -c 1 | od -An -tx1); stty sane; echo = $d
trap 'echo = $(stty size); exit 3' WINCH; echo = resize; while :; do sleep 0.05; done''')
step("> ", "$W bash job; echo = $?\n"); step("= 31 97", "onx\x7fe\ntwo\n"); step("= password", "secret\n")
step("= 6", "abc\n\x04"); step("= raw", "\x03"); step("= resize", lambda: resize(40))"#,
    );
    assert!(
        said.contains("= one, two")
            && said.contains("= 03")
            && said.contains("= 40 97")
            && said.ends_with("False\n"),
        "{said}"
    );
}

#[test]
fn ctrl_z_fg_and_ctrl_c_reach_the_job() {
    let said = session(
        r#"open("job", "w").write('''trap 'echo saved > state; exit 5' INT
echo = ready; read a; echo "= $a"; while :; do sleep 0.05; done''')
step("> ", "$W bash job\n"); step("= ready", "\x1a"); step("Stopped", ""); step("> ", "echo = $?; fg\n"); step("bash job", "word\n")
step("= word", "\x03"); step("> ", "echo = $? $(cat state)\n")"#,
    );
    assert!(
        said.contains("= 148") && said.contains("= 5 saved"),
        "{said}"
    );
}

#[test]
fn a_shell_in_the_job_has_job_control_of_its_own() {
    let said = session(
        r#"step("> ", "PS1='in''ner ' $W bash --norc --noediting -i\n"); step("inner ", "sh -c 'echo = $((6 * 7)); exec sleep 1000'\n")
step("= 42", "\x1a"); step("Stopped", ""); step("inner ", "echo = $?; exec sh -c 'exit 9'\n"); step("> ", "echo = $?\n")"#,
    );
    assert!(said.contains("= 148") && said.contains("= 9"), "{said}");
}
