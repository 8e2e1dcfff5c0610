//! What the commands of xtask share with the `compat` program: running steps, printing, and paths.

mod error;
pub mod output;
pub mod step;

use std::env;
use std::path::{Path, PathBuf};

pub use error::XtaskError;

/// The root of the checkout.
pub fn workspace_dir() -> PathBuf {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.parent().expect("xtask is in the root").to_owned()
}

/// The build directory of the running program, which is at `<target>/<profile>/<program>`.
pub fn target_dir() -> PathBuf {
    let program = env::current_exe().ok();
    let dir = program.as_deref().and_then(|path| path.ancestors().nth(2));
    dir.map_or_else(|| workspace_dir().join("target"), Path::to_owned)
}
