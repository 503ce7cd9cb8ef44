//! Which files may be prefetched, and which are private: the rule itself, and its agreement with git.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use homenode_tests::CleanEnvironment;
use node::privacy::Exposure::{self, OnDemand, Prefetched, Private};
use node::privacy::Privacy;
use testbed::cluster::Said;

/// A home directory in an open directory.
struct Home(
    PathBuf,
    #[expect(dead_code, reason = "it removes the files")] tempfile::TempDir,
);

impl Home {
    fn after(script: &str) -> Home {
        let top = tempfile::tempdir().expect("a directory");
        let home = Home(top.path().canonicalize().expect("a path").join("user"), top);
        fs::create_dir(&home.0).expect("a directory");
        home.run(&format!("chmod 755 ..; {script}"));
        home
    }

    /// `make FILE...` makes files with their directories.
    fn run(&self, script: &str) -> String {
        let before = r#"umask 22; make() { for file; do mkdir -p "$(dirname "$file")"; echo > "$file"; done; }"#;
        let mut shell = Command::new("bash");
        shell.args(["-ec", &format!("{before}\n{script}")]);
        shell.clean_env().env("HOME", &self.0).current_dir(&self.0);
        Said::of(shell.output().expect("bash")).ok()
    }

    /// Returns the exposure of files for a job in `directory`.
    fn rule(&self, directory: &str) -> impl Fn(&str) -> Exposure {
        let path = |name: &str| self.0.join(name).canonicalize().expect(name);
        let mut privacy = Privacy::of_home(&self.0);
        privacy.add_project(&path(directory), 0o022);
        let mode = |path: &Path| path.metadata().expect("a file").mode();
        move |name| privacy.exposure(&path(name), path(name).ancestors().map(mode))
    }

    /// Makes these files, and checks their exposure for a job in `directory`.
    fn assert(&self, directory: &str, expected: Exposure, files: &str) {
        self.run(&format!("make {files}"));
        let rule = self.rule(directory);
        for file in files.split_whitespace() {
            assert_eq!(rule(file), expected, "{file}, from {directory}");
        }
    }
}

#[test]
fn the_prefetched_files_of_a_repository_are_those_that_git_does_not_ignore() {
    let home = Home::after(
        r#"printf '[user]\nname = a\nemail = a@example.org\n[include] path = "more settings" ; why\n' > .gitconfig
        printf '[core]\r\n\texcludesFile = ~/global # why\r\n' > 'more settings'; echo '*.global' > global
        git init -q module; echo '*.own' > module/.gitignore; git -C module add .; git -C module commit -qm first
        git init -q main; cd main; echo '*.local' >> .git/info/exclude; mkdir -p a/b
        printf '%s\n' '*.log' '!kept.log' /top 'out/' '!out/kept.log' 'a/**/deep' '\#hash' 'space\ ' '!kept.global' > .gitignore
        printf '%s\r\n' '!again.log' '/top' '[xy]?.txt' > a/.gitignore
        git add .; git commit -qm first; git worktree add -q ../tree
        git -c protocol.file.allow=always submodule -q add ../module module
        for directory in {.,../tree}/{.,a,a/b,a/out,out,module}; do
            make $directory/{x.log,kept.log,again.log,top,deep,\#hash,'space ',x1.txt,z1.txt,x.global,kept.global,x.local,x.own}
        done"#,
    );
    for top in ["main", "tree"] {
        let list = "git ls-files -co --exclude-standard";
        let kept = home.run(&format!(
            r#"cd {top}; {list}; git submodule -q foreach '{list} | sed "s,^,$sm_path/,"'"#
        ));
        let all = home.run(&format!("cd {top}; find . -type f -printf '%P\\n'"));
        let start = format!("{top}/a/b");
        let rule = home.rule(&start);
        assert!(kept.lines().count() > 20 && all.lines().count() > 70);
        for file in all.lines() {
            let is_prefetched = rule(&format!("{top}/{file}")) == Prefetched;
            assert_eq!(
                is_prefetched,
                kept.lines().any(|it| it == file),
                "{top}/{file}"
            );
        }
    }
}

#[test]
fn elsewhere_only_code_is_prefetched() {
    let home = Home::after(
        "git init -q app; echo out > app/.gitignore; make app/env/pyvenv.cfg app/target/CACHEDIR.TAG",
    );
    for place in
        "app/out app/env/lib app/target app/node_modules/a Documents .cache/a ../media".split(' ')
    {
        let within = |names: &str| {
            Vec::from_iter(names.split(' ').map(|it| format!("{place}/{it}"))).join(" ")
        };
        home.assert(
            "app",
            Prefetched,
            &within("a.py a.pyc a.so liba.so.1.2 a.mjs a.rlib a.h"),
        );
        home.assert(
            "app",
            OnDemand,
            &within("a.json a.yaml a.toml a.txt a a.sh a.py.bak a.so.txt .a.js secrets.py"),
        );
    }
    home.assert(
        "app",
        Prefetched,
        "app/a.json app/node_modules/a/package.json app/node_modules/a/a.ts",
    );
    home.assert("app", OnDemand, "other/package.json Videos/a.ts");
    assert_eq!(home.rule("app")("/etc/passwd"), Prefetched);
}

#[test]
fn secrets_are_private_by_their_names_also_in_the_project() {
    let home = Home::after("git init -q secrets/app");
    let names = ".env a/.env.local .env.js prod.env .envrc a.pem A.KEY id_rsa credentials .aws/config secrets/a.txt";
    for name in names.split(' ') {
        home.assert(
            "secrets/app",
            Private,
            &format!("secrets/app/{name} other/{name}"),
        );
    }
    home.assert(
        "secrets/app",
        Prefetched,
        "secrets/app/environment.yml secrets/app/b/.env/a.py",
    );
    home.assert("secrets/app", OnDemand, "venv/certifi/cacert.pem");
}

#[test]
fn a_directory_without_git_is_in_play_unless_it_holds_unrelated_things() {
    let home = Home::after(
        "mkdir -p work/plain/{old,clone}/a work/checkout/.hg work/plain/old/.svn; git init -q work/plain/clone
        echo '*.log' > work/plain/.gitignore; mkdir -m 1777 ../tmp; git init -q ../tmp; ln -s ../../Documents work/plain/link
        mkdir Documents; git init -q .",
    );
    home.assert(
        "work/plain",
        Prefetched,
        "work/plain/a.txt work/plain/a/a.txt",
    );
    home.assert(
        "work/plain",
        OnDemand,
        "work/a.txt work/plain/a.log work/plain/clone/a/a.txt work/plain/old/a/a.txt work/plain/link/a.txt",
    );
    for directory in [
        ".",
        "..",
        "Downloads",
        ".config/tool",
        "../tmp",
        "work/checkout/a",
    ] {
        home.assert(directory, OnDemand, &format!("{directory}/below/a.txt"));
    }
}

#[test]
fn rules_that_cannot_be_read_ignore_everything() {
    for damage in [
        "mkdir app/a/.gitignore",
        "yes | head -c 2M > app/.gitignore",
        "printf '[include]\\npath = .gitconfig\\n' > .gitconfig",
        "echo nonsense > app/a/.git",
    ] {
        let home = Home::after(&format!("git init -q app; mkdir app/a; {damage}"));
        home.assert("app", OnDemand, "app/a/a.txt");
    }
}

/// Makes these files below a closed home directory. Returns those that are private for a job in `directory` with
/// this `umask`.
fn private(files: &[(&str, u32)], directory: &str, umask: u32) -> String {
    let home = tempfile::tempdir().expect("a file of our own");
    let top = home.path().canonicalize().expect("a file of our own");
    fs::set_permissions(&top, PermissionsExt::from_mode(0o700)).expect("a file of our own");
    for (name, mode) in files {
        match name.ends_with('/') {
            true => fs::create_dir(top.join(name)).expect("a file of our own"),
            false => fs::write(top.join(name), "").expect("a file of our own"),
        }
        fs::set_permissions(top.join(name), PermissionsExt::from_mode(*mode))
            .expect("a file of our own");
    }
    let mut privacy = Privacy::of_home(&top);
    privacy.add_project(&top.join(directory), umask);
    let names = files.iter().map(|(name, _)| *name);
    let names = names.filter(|name| !name.ends_with('/'));
    Vec::from_iter(names.filter(|name| privacy.is_private_now(&top.join(name)))).join(" ")
}

#[test]
fn modes_and_places_in_the_home_directory_make_files_private() {
    let files = [
        (".netrc", 0o644),
        (".cargo/", 0o755),
        (".cargo/credentials", 0o644),
        (".cargo/bin/", 0o755),
        (".cargo/bin/cargo", 0o755),
        ("docs/", 0o755),
        ("docs/open", 0o644),
        ("docs/key", 0o640),
        ("mail/", 0o700),
        ("mail/new/", 0o755),
        ("mail/new/1", 0o644),
    ];
    for directory in ["", "docs", ".cargo"] {
        assert_eq!(
            private(&files, directory, 0o022),
            ".netrc .cargo/credentials docs/key mail/new/1"
        );
    }
}

#[test]
fn only_modes_within_the_project_count_and_none_under_a_closing_umask() {
    let files = [
        ("work/", 0o700),
        ("work/notes", 0o644),
        ("work/app/", 0o700),
        ("work/app/.git/", 0o755),
        ("work/app/Makefile", 0o644),
        ("work/app/key", 0o600),
        ("work/app/src/", 0o755),
    ];
    let of_umask = |umask| private(&files, "work/app/src", umask);
    assert_eq!(of_umask(0o022), "work/notes work/app/key");
    assert_eq!(of_umask(0o077), "work/notes");
}
