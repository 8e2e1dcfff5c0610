//! Compiles the Java test drivers.

use std::path::PathBuf;
use std::process::Command;

use chronik_local::LocalError;
use chronik_local::foreign::{install_once, run};
use xtask::target_dir;

/// Compiles the `.java` files of a folder against a class path; returns the folder of the classes.
pub fn compile(name: &str, sources: &[PathBuf], class_path: &str) -> Result<PathBuf, LocalError> {
    let dir = target_dir().join("foreign").join(name);
    let mut recipe = class_path.to_owned();
    for source in sources {
        let text = std::fs::read_to_string(source).map_err(LocalError::file("read", source))?;
        recipe.push_str(&text);
    }

    let classes = dir.join("classes");
    install_once(&dir, &recipe, || {
        let mut javac = Command::new("javac");
        javac.args([
            "--release",
            "11",
            "-Xlint:-options",
            "-cp",
            class_path,
            "-d",
        ]);
        javac.arg(&classes).args(sources);
        run("javac", &mut javac).map(drop)
    })?;
    Ok(classes)
}
