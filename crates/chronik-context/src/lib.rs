//! Named clusters and their credentials, so that `-c NAME` means the same in all three tools.
//!
//! A [`Context`] holds the addresses of a cluster, its pinned id, its protection, and an [`Access`], which says where the
//! credentials are. A [`Login`] reads and renews them. This crate opens no connection to a cluster.

mod access;
mod config;
mod context;
mod error;
mod login;
mod prompt;
mod source;

pub use access::{Access, flag_name};
pub use config::contexts_path;
pub use context::{Context, ContextFile, NO_ADMIN, is_loopback};
pub use error::{Error, ErrorKind};
pub use login::{Login, Port, UNATTENDED};
pub use prompt::prompt;
pub use source::{Interaction, read_new_password};
