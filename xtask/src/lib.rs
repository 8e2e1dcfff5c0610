//! What the commands of xtask share with the tests and the `compat` program: running steps, printing, and paths.

pub mod dashboards;
mod error;
pub mod output;
pub mod step;
pub mod test_log;

use std::env;
use std::path::{Path, PathBuf};

pub use error::XtaskError;

/// Tells our programs where to keep their downloads. In a checkout that is the build directory, not the user's cache.
pub const CACHE_VARIABLE: &str = "CHRONIK_CACHE_DIR";

/// The root of the checkout.
pub fn workspace_dir() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("xtask is in the root").to_owned()
}

/// The build directory that contains the running program or test.
pub fn target_dir() -> PathBuf {
    // A program is at `<target>/<profile>/<program>`, and a test one level lower, in `deps`.
    let program = env::current_exe().unwrap_or_default();
    let is_test = program.parent().is_some_and(|dir| dir.ends_with("deps"));
    let depth = if is_test { 3 } else { 2 };

    match program.ancestors().nth(depth) {
        Some(dir) => dir.to_owned(),
        None => workspace_dir().join("target"),
    }
}
