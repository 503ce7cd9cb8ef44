//! Arguments and environment of a traced process that is stopped at the end of its execve(2).
//!
//! Its stack begins with argc, argv, a null, envp, a null, and the auxiliary vector (System V ABI, "Process Initialization").

use std::collections::HashMap;
use std::{fs, io};

use crate::{ptrace, vm};

/// The code segment of 64-bit programs.
const USER_CS: u64 = 0x33;

/// What a program is called with.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Invocation {
    /// With `argv[0]`.
    pub arguments: Vec<Vec<u8>>,
    /// Each as `NAME=value`.
    pub environment: Vec<Vec<u8>>,
}

fn value<'a>(entry: &'a [u8], name: &str) -> Option<&'a [u8]> {
    entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
}

impl Invocation {
    /// Reads that of process `pid`, without its environment.
    ///
    /// # Errors
    /// The process was killed.
    pub fn arguments_of(pid: i32) -> io::Result<Invocation> {
        Ok(Invocation {
            arguments: strings(pid, "cmdline")?,
            environment: Vec::new(),
        })
    }

    /// Reads the environment of process `pid`.
    ///
    /// # Errors
    /// The process was killed, or its memory cannot be read.
    pub fn read_environment(&mut self, pid: i32) -> io::Result<()> {
        strings(pid, "environ").map(|environment| self.environment = environment)
    }

    /// Returns the value of a variable.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.environment.iter().find_map(|entry| value(entry, name))
    }

    /// The same as text, which is empty if it is not set.
    pub fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(self.get(name).unwrap_or_default()).into_owned()
    }

    /// Returns the arguments as text.
    pub fn words(&self) -> Vec<String> {
        self.arguments
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect()
    }

    /// Returns the names and values of the variables.
    pub fn variables(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.environment.iter().filter_map(|entry| {
            let (name, value) = entry.split_at(entry.iter().position(|byte| *byte == b'=')?);
            Some((str::from_utf8(name).ok()?, &value[1..]))
        })
    }

    /// Removes a variable.
    pub fn remove(&mut self, name: &str) {
        self.environment
            .retain(|entry| value(entry, name).is_none());
    }

    /// Sets a variable. A new one is the last but one: programs that set their title find its room by the first and the last.
    pub fn set(&mut self, name: &str, new: impl AsRef<[u8]>) {
        let old = self
            .environment
            .iter()
            .position(|entry| value(entry, name).is_some());
        self.remove(name);
        let at = old.unwrap_or(self.environment.len().saturating_sub(1));
        self.environment
            .insert(at, [name.as_bytes(), b"=", new.as_ref()].concat());
    }

    /// Sets a variable that is not set.
    pub fn set_default(&mut self, name: &str, new: impl AsRef<[u8]>) {
        if self.get(name).is_none() {
            self.set(name, new);
        }
    }
}

fn strings(pid: i32, name: &str) -> io::Result<Vec<Vec<u8>>> {
    let all = crate::proc_text::bytes(format!("/proc/{pid}/{name}"))?;
    let each = all.split_inclusive(|byte| *byte == 0);
    Ok(each.map(|text| text[..text.len() - 1].to_vec()).collect())
}

/// Has `change` edit the invocation of process `pid`, unless it is a 32-bit program. `/proc` goes on showing the original, so
/// call this only once for an execve.
///
/// # Errors
/// The process was killed, or its memory cannot be read. It is unchanged then.
pub fn edit(pid: i32, change: impl FnOnce(&mut Invocation)) -> io::Result<()> {
    let mut registers = ptrace::registers(pid)?;
    let mut old = Invocation::arguments_of(pid)?;
    old.read_environment(pid)?;
    let mut new = old.clone();
    change(&mut new);
    if new == old || registers.cs != USER_CS {
        return Ok(());
    }
    let mut pointers = vec![[0; 8]; old.arguments.len() + old.environment.len() + 2];
    vm::read(pid, registers.rsp + 8, pointers.as_flattened_mut())?;
    let (argv, envp) = pointers.split_at(old.arguments.len() + 1);
    // New strings go below the old vectors, and the new vectors below those.
    let (mut texts, mut stack) = (Vec::new(), new.arguments.len().to_ne_bytes().to_vec());
    for (old, pointers, new) in [
        (&old.arguments, argv, &new.arguments),
        (&old.environment, envp, &new.environment),
    ] {
        // Each is used once: programs write into their arguments.
        let mut unused: HashMap<_, Vec<_>> = HashMap::new();
        for (text, pointer) in old.iter().zip(pointers).rev() {
            unused.entry(text).or_default().push(*pointer);
        }
        for text in new {
            stack.extend(unused.get_mut(text).and_then(Vec::pop).unwrap_or_else(|| {
                texts.splice(..0, text.iter().copied().chain([0]));
                (registers.rsp - texts.len() as u64).to_ne_bytes()
            }));
        }
        stack.extend([0; 8]);
    }
    stack.extend(fs::read(format!("/proc/{pid}/auxv"))?);
    stack.resize(
        (stack.len() + texts.len()).next_multiple_of(16) - texts.len(),
        0,
    );
    stack.extend(texts);
    registers.rsp -= stack.len() as u64;
    ptrace::poke(pid, registers.rsp, &stack)?;
    ptrace::set_registers(pid, &registers)
}

/// Writes the arguments of an execve(2) of `file` below the stack of process `pid`, and returns them.
///
/// # Errors
/// The process was killed, or its stack has no room.
pub fn lay_out(pid: i32, file: &[u8], call: &Invocation) -> io::Result<[u64; 3]> {
    let strings = || call.arguments.iter().chain(&call.environment);
    let pointers = 8 * (strings().count() + 2);
    let bytes = pointers + file.len() + 1 + strings().map(|text| text.len() + 1).sum::<usize>();
    let start = (ptrace::registers(pid)?.rsp - bytes as u64) & !15;
    let (mut vectors, mut texts) = (Vec::new(), [file, &[0]].concat());
    for list in [&call.arguments, &call.environment] {
        for text in list {
            vectors.extend((start + (pointers + texts.len()) as u64).to_ne_bytes());
            texts.extend(text.iter().chain(&[0]));
        }
        vectors.extend([0; 8]);
    }
    ptrace::poke(pid, start, &[vectors, texts].concat())?;
    let environment = start + 8 * (call.arguments.len() as u64 + 1);
    Ok([start + pointers as u64, start, environment])
}

/// Returns the path that process `pid` has given to its last execve(2).
///
/// # Errors
/// The process was killed, or its memory cannot be read.
pub fn executed_path(pid: i32) -> io::Result<Vec<u8>> {
    let vector = crate::proc_text::bytes(format!("/proc/{pid}/auxv"))?;
    let mut entries = vector.as_chunks::<8>().0.as_chunks::<2>().0.iter();
    let entry = entries.find(|[key, _]| u64::from_ne_bytes(*key) == libc::AT_EXECFN);
    let address = u64::from_ne_bytes(entry.ok_or(io::ErrorKind::NotFound)?[1]);
    let mut path = vec![0; libc::PATH_MAX as usize];
    vm::read(pid, address, &mut path)?;
    path.truncate(path.iter().position(|byte| *byte == 0).unwrap_or(0));
    Ok(path)
}
