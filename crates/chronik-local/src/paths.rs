//! Where an installed tool finds the server, and where it keeps what it downloads.
//!
//! Nothing here refers to the checkout that built the tool: on a user's machine it does not exist.

use std::env;
use std::path::{self, Path, PathBuf};

use crate::config::Directories;
use crate::error::LocalError;

const SERVER: &str = "chronik-server";

/// Finds `chronik-server` beside the running program, or else on `PATH`.
pub fn find_server() -> Result<PathBuf, LocalError> {
    let program = env::current_exe().ok();
    let own_dir = program.as_deref().and_then(Path::parent);
    let search_path = Directories::from_environment().search_path;

    let server = find_server_in(own_dir, &search_path).ok_or(LocalError::NoServer)?;
    // Nodes run in working directories of their own.
    path::absolute(&server).map_err(LocalError::file("find", server))
}

fn find_server_in(own_dir: Option<&Path>, search_path: &[PathBuf]) -> Option<PathBuf> {
    own_dir
        .into_iter()
        .chain(search_path.iter().map(PathBuf::as_path))
        .map(|dir| dir.join(SERVER))
        .find(|server| server.is_file())
}

/// Returns `CHRONIK_CACHE_DIR`, or else `$XDG_CACHE_HOME/chronik`, or else `~/.cache/chronik`.
pub(crate) fn cache_dir() -> Result<PathBuf, LocalError> {
    let dir = choose_cache_dir(Directories::from_environment()).ok_or(LocalError::NoCacheDir)?;
    path::absolute(&dir).map_err(LocalError::file("find", dir))
}

fn choose_cache_dir(directories: Directories) -> Option<PathBuf> {
    if let Some(dir) = directories.chronik_cache {
        return Some(dir);
    }
    if let Some(dir) = directories.xdg_cache {
        return Some(dir.join("chronik"));
    }
    Some(directories.home?.join(".cache/chronik"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_most_specific_variable_names_the_cache() {
        let mut directories = Directories::default();
        assert_eq!(choose_cache_dir(directories.clone()), None);

        directories.home = Some("/home/ada".into());
        let chosen = choose_cache_dir(directories.clone());
        assert_eq!(chosen, Some("/home/ada/.cache/chronik".into()));

        directories.xdg_cache = Some("/xdg".into());
        let chosen = choose_cache_dir(directories.clone());
        assert_eq!(chosen, Some("/xdg/chronik".into()));

        directories.chronik_cache = Some("/own".into());
        assert_eq!(choose_cache_dir(directories), Some("/own".into()));
    }

    #[test]
    fn the_server_beside_the_program_is_preferred_to_the_one_on_the_path() {
        let own = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let find = || find_server_in(Some(own.path()), &[other.path().to_owned()]);
        assert_eq!(find(), None);

        fs::write(other.path().join(SERVER), "").unwrap();
        assert_eq!(find(), Some(other.path().join(SERVER)));

        fs::write(own.path().join(SERVER), "").unwrap();
        assert_eq!(find(), Some(own.path().join(SERVER)));
    }
}
