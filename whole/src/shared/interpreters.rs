//! The rules of binfmt_misc, by which the kernel starts programs of other formats, such as those for other processors.
//! A container gets home's rules in place of its host's. That needs Linux 6.7 on the host.

use std::fs;
use std::path::Path;

use nix::mount::MsFlags;
use sys::proc_text::{self, mountinfo};

const KIND: &str = "binfmt_misc";
const PLACE: &str = "/proc/sys/fs/binfmt_misc";

/// Each as it is written to the file `register`, the oldest first.
pub(crate) type Rules = Vec<String>;

/// Returns the rule that the file with this `name` shows as `text`, if it is enabled.
fn rule(name: &str, text: &str) -> Option<String> {
    let field = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
    let escaped = |key| {
        let pairs = field(key).unwrap_or_default().as_bytes().chunks(2);
        String::from_iter(pairs.map(|pair| format!("\\x{}", pair.escape_ascii())))
    };
    let pattern = match field("extension .") {
        Some(extension) => ["E", "", extension, ""].map(str::to_owned),
        None => [
            "M".to_owned(),
            field("offset ")?.to_owned(),
            escaped("magic "),
            escaped("mask "),
        ],
    };
    // With `F` the kernel would fetch each interpreter now, and keep it.
    let flags = field("flags: ")?.replace('F', "");
    let fields = [
        "",
        name,
        &pattern.join("\x01"),
        field("interpreter ")?,
        &flags,
    ];
    text.starts_with("enabled").then(|| fields.join("\x01"))
}

/// Returns the rules of this process. `None`: no mount shows them.
pub(crate) fn own() -> Option<Rules> {
    let place = mountinfo::own()
        .into_iter()
        .rfind(|mount| mount.kind == KIND)?
        .point;
    let is_enabled = proc_text::read(place.join("status"))
        .ok()?
        .starts_with("enabled");
    let files = fs::read_dir(place).ok()?.flatten().filter(|_| is_enabled);
    let mut rules = Vec::from_iter(files.filter_map(|file| {
        rule(
            file.file_name().to_str()?,
            &proc_text::read(file.path()).ok()?,
        )
    }));
    rules.reverse();
    Some(rules)
}

/// The rules that a container's init has registered.
#[derive(Default)]
pub(crate) struct Registered(Option<Rules>);

impl Registered {
    /// Replaces them. Where the kernel refuses, a program of such a format fails with `ENOEXEC`.
    pub(crate) fn update(&mut self, rules: Option<Rules>) {
        let Some(rules) = rules.filter(|rules| self.0.as_ref() != Some(rules)) else {
            return;
        };
        if self.0.is_none() {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            let _ = nix::mount::mount(Some(KIND), PLACE, Some(KIND), flags, None::<&str>);
        }
        let write = |name, text: &str| _ = fs::write(Path::new(PLACE).join(name), text);
        write("status", "-1");
        rules.iter().for_each(|rule| write("register", rule));
        self.0 = Some(rules);
    }
}

#[test]
fn a_rule_is_registered_as_it_is_shown() {
    let magic =
        "enabled\ninterpreter /usr/bin/qemu arm\nflags: POF\noffset 2\nmagic 7f45\nmask ff00\n";
    let extension = "enabled\ninterpreter /bin/wine\nflags: \nextension .exe\n";
    let shown = |text: &str| rule("name", text).map(|rule| rule.replace('\x01', ":"));
    assert_eq!(
        shown(magic).as_deref(),
        Some(r":name:M:2:\x7f\x45:\xff\x00:/usr/bin/qemu arm:PO")
    );
    assert_eq!(
        shown(extension).as_deref(),
        Some(":name:E::exe::/bin/wine:")
    );
    assert_eq!(shown(&extension.replace("enabled", "disabled")), None);
    assert_eq!(shown("enabled\n"), None);
}
