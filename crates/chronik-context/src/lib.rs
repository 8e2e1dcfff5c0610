//! Named clusters and their credentials, so that `-c NAME` means the same in all three tools.
//!
//! A [`Context`] holds the addresses of a cluster, its pinned id, its protection, and an [`Access`], which says where the
//! credentials are. A [`Login`] reads and renews them.

mod access;
mod config;
mod context;
mod error;
mod grant;
mod identity;
mod login;
mod prompt;
mod properties;
mod registry;
mod source;
mod target;

pub use access::{Access, flag_name};
pub use config::contexts_path;
pub use context::{Context, ContextFile, LOCAL_CONTEXT, NO_ADMIN, is_loopback};
pub use error::{Error, ErrorKind};
pub use login::{Login, Port, UNATTENDED};
pub use prompt::prompt;
pub use properties::Properties;
pub use registry::{RegistryAccess, RegistryClient, RegistryResponse};
pub use source::{Interaction, read_new_password};
pub use target::Target;
