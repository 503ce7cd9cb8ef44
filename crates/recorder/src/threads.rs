//! What threads wait for, by proc(5).

use crate::records::call_name;

/// Returns a line for each thread of this process, and of the processes that it traces. The names of the latter are the
/// program's data, and are left out.
pub(crate) fn of_tracer() -> Vec<String> {
    let own = std::process::id().cast_signed();
    let mut lines = of_process(own, true);
    for pid in sys::proc_text::processes() {
        if sys::proc_text::status_number(pid, "TracerPid:") == Some(own) {
            lines.extend(of_process(pid, false));
        }
    }
    lines
}

/// Returns a line for each thread of a process: its ids from this namespace inwards, its state, its system call, and the
/// kernel's function in which it sleeps.
pub fn of_process(pid: i32, with_names: bool) -> Vec<String> {
    let describe = |tid: i32| {
        let read = |file| sys::proc_text::read(format!("/proc/{pid}/task/{tid}/{file}"));
        let status = read("status").ok()?;
        let ids = field(&status, "NSpid:").replace('\t', "=");
        let mut line = format!("process {pid} thread {ids}");
        if with_names {
            line += &format!(" {}", field(&status, "Name:"));
        }
        line += &format!(": {}", field(&status, "State:"));
        let call = read("syscall").unwrap_or_default();
        if let Some(Ok(nr)) = call.split(' ').next().map(str::parse) {
            line += &format!(" in {}", call_name(nr));
        }
        if let Some(function) = read("wchan").ok().filter(|function| function != "0") {
            line += &format!(" at {function}");
        }
        Some(line)
    };
    let threads = sys::process::threads(pid).into_iter();
    threads.filter_map(describe).collect()
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    sys::proc_text::status_field(status, name).unwrap_or_default()
}
