//! `/proc/PID/stat`, proc_pid_stat(5).

use std::str::FromStr;

/// Fields, with their numbers in the manual page.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "the manual page describes them")]
pub enum Field {
    State = 3,
    Parent = 4,
    Group = 5,
    Session = 6,
    Terminal = 7,
    ForegroundGroup = 8,
    Flags = 9,
    MinorFaults = 10,
    UserTicks = 14,
    SystemTicks = 15,
    ChildrenUserTicks = 16,
    ChildrenSystemTicks = 17,
    Nice = 19,
    Threads = 20,
    StartTicks = 22,
    ResidentPages = 24,
    StartCode = 26,
    EndCode = 27,
    StartStack = 28,
    ExitSignal = 38,
    Processor = 39,
    StartData = 45,
    EndData = 46,
    StartBrk = 47,
    ArgStart = 48,
    ArgEnd = 49,
    EnvStart = 50,
    EnvEnd = 51,
    ExitStatus = 52,
}

/// The fields of such a text.
#[derive(Clone, Debug)]
pub struct Stat<'a>(Vec<&'a str>);

impl<'a> Stat<'a> {
    /// Splits a text. It has no fields if it is not of this form, as after the end of its process.
    pub fn of(text: &'a str) -> Stat<'a> {
        // The name in parentheses may contain anything.
        let parts = text
            .split_once(" (")
            .and_then(|(pid, rest)| Some((pid, rest.rsplit_once(')')?)));
        let fields = parts.map(|(pid, (name, rest))| {
            [pid, name]
                .into_iter()
                .chain(rest.split_ascii_whitespace())
                .collect()
        });
        Stat(fields.unwrap_or_default())
    }

    /// All fields; field n has index n - 1.
    pub fn fields(&self) -> &[&'a str] {
        &self.0
    }

    /// The name of the thread.
    pub fn name(&self) -> Option<&'a str> {
        self.0.get(1).copied()
    }

    /// The value of a field.
    pub fn get<T: FromStr>(&self, field: Field) -> Option<T> {
        self.0.get(field as usize - 1)?.parse().ok()
    }

    /// Whether the thread has begun to exit, or is gone. Its files are closed only afterwards.
    pub fn is_exiting(&self) -> bool {
        const PF_EXITING: u64 = 4;
        (self.get::<u64>(Field::Flags)).is_none_or(|flags| flags & PF_EXITING != 0)
    }
}

/// Returns the text of thread `tid`, which is empty if there is no such thread.
pub fn text(tid: i32) -> String {
    super::read(format!("/proc/{tid}/stat")).unwrap_or_default()
}

/// Returns one field of thread `tid`; `None`: there is no such thread.
pub fn field<T: FromStr>(tid: i32, field: Field) -> Option<T> {
    Stat::of(&text(tid)).get(field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_whatever_the_name() {
        let stat = Stat::of("7 (a) R 2 (b) S 5 6\n");
        assert_eq!(stat.name(), Some("a) R 2 (b"));
        assert_eq!(
            (stat.get(Field::State), stat.get(Field::Group)),
            (Some('S'), Some(6))
        );
        assert_eq!(stat.get::<i32>(Field::Session), None);
        assert!(Stat::of("").fields().is_empty());
        let own = std::process::id().cast_signed();
        assert_eq!(
            field(own, Field::Parent),
            Some(std::os::unix::process::parent_id())
        );
    }
}
