//! Lists the files of the checkout, without those that were built, downloaded or written by a local cluster.

use std::fs;
use std::path::{Path, PathBuf};

use xtask::workspace_dir;

/// Returns the files below `dir` whose names end with `ending`, in the order of their paths.
pub(crate) fn files_below(dir: &Path, ending: &str) -> Vec<PathBuf> {
    let root = workspace_dir();
    let gitignore = fs::read_to_string(root.join(".gitignore")).expect("a readable .gitignore");

    let mut files = Vec::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).expect("a readable directory") {
            let path = entry.expect("a readable entry").path();
            let relative = path.strip_prefix(&root).expect("a path in the checkout");
            if is_ignored(relative, &gitignore) || is_build_dir(&path) {
                continue;
            }

            if path.is_dir() {
                dirs.push(path);
            } else if path.to_string_lossy().ends_with(ending) {
                files.push(path);
            }
        }
    }

    files.sort();
    files
}

/// Cargo marks its build directory with this file, whatever the directory is called.
fn is_build_dir(path: &Path) -> bool {
    path.join("CACHEDIR.TAG").exists()
}

/// Whether git ignores `path`. Only the two forms in our `.gitignore` are understood: `/name` matches in the root of the
/// checkout, and `name` anywhere.
fn is_ignored(path: &Path, gitignore: &str) -> bool {
    let mut patterns = gitignore.lines().chain([".git"]);

    patterns.any(|pattern| match pattern.strip_prefix('/') {
        Some(anchored) => path == Path::new(anchored),
        None => !pattern.is_empty() && path.ends_with(pattern),
    })
}

#[test]
fn a_source_directory_is_not_skipped_for_its_name() {
    let is_skipped = |path| is_ignored(Path::new(path), "/target\n\n__pycache__/\n");

    assert!(is_skipped("target"));
    assert!(is_skipped(".git"));
    assert!(is_skipped("tests/python/__pycache__"));
    assert!(!is_skipped("chronik-chaos/src/target"));
    assert!(!is_skipped(".cargo"));
}
