//! Hosts whose processors have more than home's.

mod register_room;

use std::process::Command;

use homenode_tests::{Case, PATH};

/// Has `script` build the programs of a case in its directory. `$SOURCES` names `tests/programs`.
fn built_by(case: Case, script: &str) -> Case {
    let script = script.to_owned();
    case.prepare(move |directory| {
        let done = Command::new("sh")
            .args(["-ec", &script])
            .env("PATH", PATH)
            .env("SOURCES", concat!(env!("CARGO_MANIFEST_DIR"), "/programs"))
            .current_dir(directory)
            .output()
            .expect("sh");
        assert!(done.status.success(), "{done:?}");
    })
}
