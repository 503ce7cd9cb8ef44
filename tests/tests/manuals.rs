//! What the package has beside its programs: manuals, completions, documents, and its script for a purge.

use std::path::Path;

use testbed::cluster::Cluster;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs a script of bash on the first of so many nodes. `$root` is the source tree.
fn bash(nodes: u8, script: &str) -> String {
    let cluster = Cluster::of(nodes, "");
    std::fs::write(cluster.node(1).directory().join("script"), script).expect("a file of our own");
    cluster
        .node(1)
        .script(&format!("root='{ROOT}' bash script"))
        .ok()
}

#[test]
fn the_manuals_describe_every_option() {
    // In roff an option is a line between `.TP` and its text.
    let script = r#"mosctl man --to man/man1 &&
        cat man/man1/*.1 | grep . | grep -A2 '^\.TP' | grep -A1 '^\\fB\\-' > options
        grep -c '^\.' options; grep -A1 'fB\\-\\-slurm' man/man1/mosexec.1 | tail -n 1"#;
    assert_eq!(
        bash(1, script),
        "0\nUse all nodes of the enclosing Slurm job, as with \\-\\-best\n"
    );
}

#[test]
fn bash_completes_commands_and_nodes() {
    if !Path::new("/usr/share/bash-completion/bash_completion").exists() {
        return eprintln!("NOT RUN: it needs bash-completion");
    }
    let script = r#". /usr/share/bash-completion/bash_completion; . <(mosctl completions bash)
        tab() {
            COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)) COMP_LINE=$* COMPREPLY=(); COMP_POINT=${#COMP_LINE}
            $(complete -p $1 | grep -o ' _[a-z_]*') $1 "${@: -1}" "${@: -2:1}" 2> /dev/null; echo $(printf '%s\n' "${COMPREPLY[@]}" | sort -u)
        }
        tab mosexec -j sha384s; tab mosexec -j 8 --on n2 -- sha384s; tab mosexec --on n2 --surv; tab mosexec --on n; tab mosexec --nodes n1,n
        tab migrate 4711 n; tab mosctl revoke n; tab mosctl doc
        HOMENODE_SOCKET=/none HOMENODE_SSH=false HOMENODE_SSH_HOSTS=box,me@other tab mosexec --on b"#;
    let expected =
        "sha384sum\nsha384sum\n--survive\nn1 n2\nn1,n1 n1,n2\nn1 n2\nn1 n2\ndoctor\nbox\n";
    assert_eq!(bash(2, script), expected);
}

#[test]
fn the_links_of_the_installed_documents_work() {
    let script = r#""$root/packaging/documents" doc && test -e doc/docs/design/files.md || echo incomplete
        grep -ro --include='*.md' ']([^)#:]*[)#]' doc | while IFS=: read -r page link; do
            link=${link#](}; test -e "${page%/*}/${link%?}" || echo "$page: $link"
        done"#;
    assert_eq!(bash(1, script), "");
}

#[test]
fn a_purge_removes_the_caches_of_jobs_and_nothing_else() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("NOT RUN: it needs root");
    }
    let script = r#"set -e; cp "$root/packaging/debian/postrm" .
        for name in mosexec homenode-homeproxy homenode-runtime; do cp "$(command -v $name)" .; done; PATH=$PWD:$PATH
        for directory in /var/tmp /var/lib /etc /run; do mount -t tmpfs none $directory; done
        HOMENODE_CACHE=/var/tmp/homenode-0 mosexec --embedded 2 -j /usr/bin/python3 -c pass; test -e /var/tmp/homenode-0/jobs
        cd /var/tmp; mkdir -p homenode-2027 kept homenode-7/ssh; touch kept/file; ln -s kept homenode-8; ln -s ../kept homenode-7/link
        chown -h 7 homenode-7; chown -h 8 homenode-8; sh "$OLDPWD/postrm" purge; echo $(find . | sort)"#;
    assert_eq!(bash(1, script), ". ./homenode-2027 ./kept ./kept/file\n");
}

#[test]
fn every_program_tells_the_release_and_the_commit() {
    let said = bash(
        1,
        "for name in mosexec migrate mosps mostop mosctl mosd; do $name --version | cut -d ' ' -f 2-; done | uniq",
    );
    // Outside of git there is no commit.
    let commit = bash(
        1,
        r#"cd "$root"; ! git ls-files --error-unmatch Cargo.toml &> /dev/null || git log -1 --abbrev=8 --format=' (%h)'"#,
    );
    let expected = format!("{}{commit}", env!("CARGO_PKG_VERSION"));
    assert!(
        said.starts_with(&expected) && said.lines().count() == 1,
        "{said}"
    );
}
