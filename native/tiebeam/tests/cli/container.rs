//! The CLI's container image.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};

/// Whether `.dockerignore` includes `path` in the image. The file is an allowlist of path prefixes.
fn is_copied(rules: &str, path: &Path) -> bool {
    rules.lines().fold(true, |copied, rule| {
        let (copies, part) = match rule.strip_prefix('!') {
            Some(part) => (true, part),
            None => (false, rule),
        };
        if part == "*" || path.starts_with(part) {
            copies
        } else {
            copied
        }
    })
}

/// Returns the workspace's source files under `checkout`, from the dep-info files next to this test
/// binary. Dep-info from earlier builds may list deleted files.
fn compiled_files(checkout: &Path) -> BTreeSet<PathBuf> {
    let program = env::current_exe().unwrap();
    let lists = fs::read_dir(program.parent().unwrap())
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| {
            let name = path.file_name().unwrap().to_string_lossy();
            name.starts_with("tiebeam") && name.ends_with(".d")
        });
    let mut files = BTreeSet::new();
    for list in lists {
        let list = fs::read_to_string(list).unwrap();
        // One line per file: `native/tiebeam/src/main.rs:`. Spaces are escaped with a backslash.
        for file in list.lines().filter_map(|line| line.strip_suffix(':')) {
            let file = checkout.join(file.replace("\\ ", " "));
            if let Ok(file) = file.canonicalize() {
                files.extend(file.strip_prefix(checkout).map(Path::to_owned));
            }
        }
    }
    files
}

#[test]
fn image_includes_all_cli_sources() {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let checkout = checkout.canonicalize().unwrap();
    let rules = fs::read_to_string(checkout.join(".dockerignore")).unwrap();
    let files = compiled_files(&checkout);
    for known in [
        "native/tiebeam/src/main.rs",
        "native/tiebeam_node/src/cluster/status/page.html",
    ] {
        assert!(files.contains(Path::new(known)), "{known}: {files:?}");
    }
    let missing: Vec<_> = files
        .iter()
        .filter(|file| !is_copied(&rules, file))
        .collect();
    assert!(missing.is_empty(), "let them in: {missing:?}");
}
