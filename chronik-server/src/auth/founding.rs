//! The authorization mode and the first user with which this node would form a new cluster.

use std::io::ErrorKind;
use std::path::Path;

use chronik_core::security::{AuthorizationMode, Founding, UserChange};
use chronik_security::Secret;
use chronik_security::scram::{DEFAULT_ITERATIONS, Hash, Record};

use super::login::is_reserved;
use super::{SetupError, to_credential};
use crate::broker::new_salt_key;
use crate::config::{Config, InitialAuthorization};

/// Reads the first user's file only if the node may still form a cluster, so that it can be deleted afterwards.
pub fn founding(config: &Config, has_no_cluster: bool) -> Result<Founding, SetupError> {
    let may_found = has_no_cluster && config.cluster.join.is_empty();
    let file = if may_found {
        config.security.bootstrap_user_file.as_deref()
    } else {
        None
    };
    let first_user = file.map(read_user).transpose()?;
    let mode = match config.security.initial_authorization {
        InitialAuthorization::Auto if config.has_administrator() => AuthorizationMode::Enforce,
        InitialAuthorization::Auto | InitialAuthorization::Off => AuthorizationMode::Off,
        InitialAuthorization::Audit => AuthorizationMode::Audit,
        InitialAuthorization::Enforce => AuthorizationMode::Enforce,
    };

    Ok(Founding {
        mode,
        first_user,
        salt_key: new_salt_key(),
    })
}

fn read_user(path: &Path) -> Result<UserChange, SetupError> {
    const WRITE: &str = "write one line NAME:PASSWORD into it";

    let unusable = |problem: String, advice: &str| {
        SetupError(format!(
            "cannot use `security.bootstrap_user_file`: {problem}; {advice}, \
             or remove the setting if this node joins an existing cluster"
        ))
    };

    let line = Secret::read(path).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => unusable(
            error.to_string(),
            "make it and its directory readable for the server's user",
        ),
        _ => unusable(error.to_string(), WRITE),
    })?;
    parse_user(&line).map_err(|problem| unusable(format!("{}: {problem}", path.display()), WRITE))
}

/// No error quotes the line: without a colon, all of it may be the password.
pub(super) fn parse_user(line: &Secret) -> Result<UserChange, String> {
    if line.expose().contains(char::is_control) {
        return Err("it has several lines or a control character".to_owned());
    }
    let (name, password) = line.expose().split_once(':').ok_or("it has no colon")?;
    if is_reserved(name) {
        return Err("the name is reserved".to_owned());
    }

    let password = Secret::new(password);
    let set: Result<Vec<_>, _> = Hash::ALL
        .into_iter()
        .map(|hash| {
            Record::from_password(hash, &password, DEFAULT_ITERATIONS)
                .map(|record| to_credential(&record))
        })
        .collect();

    let user = UserChange {
        name: name.to_owned(),
        set: set.map_err(|error| error.to_string())?,
        delete: Vec::new(),
    };
    user.validate().map_err(|error| error.to_string())?;
    Ok(user)
}
