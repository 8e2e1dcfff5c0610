//! `chronikctl security`, and the other commands of the admin API's Security service.

pub(crate) mod acl;
pub(crate) mod can_i;
mod mode;
pub(crate) mod quota;
pub(crate) mod role;
pub(crate) mod status;
pub(crate) mod token;
pub(crate) mod user;
pub(crate) mod whoami;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::{Report, Rows, Table, Tone};
use crate::session::Session;

const USER_PREFIX: &str = "User:";
const GROUP_PREFIX: &str = "Group:";

#[derive(Debug, Subcommand)]
pub(crate) enum Security {
    /// Shows the authorization mode, each port with its certificate, and the clients that connect in plain text
    #[command(
        after_help = "Examples:\n  chronikctl security status\n  chronikctl security status -o wide\n  chronikctl security status -o json | jq '[.data.nodes[].ports[].plaintext_connections] | add'"
    )]
    Status,
    /// Sets whether the ACLs apply to Kafka requests
    #[command(
        after_help = "Examples:\n  chronikctl security mode audit --yes\n  chronikctl security mode enforce --dry-run"
    )]
    Mode(mode::Args),
}

pub(crate) async fn run(session: &Session, security: &Security) -> Result<Report, Failure> {
    match security {
        Security::Status => status::run(session).await,
        Security::Mode(args) => mode::run(session, args).await,
    }
}

/// Adds the table of a list whose items are in `field`.
fn with_table(mut report: Report, field: &'static str, table: Table, if_empty: &str) -> Report {
    if table.is_empty() {
        report.headlines.push((Tone::Plain, if_empty.to_owned()));
    }
    report.rows = Rows::Field(field);
    report.tables.push(table);
    report
}

/// The type may be in any case: a denial for `User:user:alice` would deny nothing.
fn strip_type<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, name) = text.split_at_checked(prefix.len())?;
    if start.eq_ignore_ascii_case(prefix) {
        Some(name)
    } else {
        None
    }
}

/// Whether the text begins with a type like `Group:` or `Role:`, unlike the user name `system:billing`.
fn has_type(text: &str) -> bool {
    let Some((start, _)) = text.split_once(':') else {
        return false;
    };

    let is_word = start.chars().all(char::is_alphabetic);
    (is_word && start.starts_with(char::is_uppercase)) || strip_type(text, GROUP_PREFIX).is_some()
}

/// `alice` or `User:alice` as `alice`.
fn user_name(text: &str) -> Result<String, String> {
    let name = match strip_type(text, USER_PREFIX) {
        Some(name) => name,
        None if has_type(text) => {
            return Err(format!(
                "a principal is User:NAME, or in an ACL also Group:NAME; for a user with this name, write User:{text}"
            ));
        }
        None => text,
    };
    match name {
        "" => Err("the name is empty; try alice or User:alice".to_owned()),
        name => Ok(name.to_owned()),
    }
}

/// `alice` or `User:alice` as `User:alice`.
fn principal(text: &str) -> Result<String, String> {
    user_name(text).map(|name| format!("{USER_PREFIX}{name}"))
}

/// Like [`principal`], and also accepts `Group:billing`.
fn acl_principal(text: &str) -> Result<String, String> {
    match strip_type(text, GROUP_PREFIX) {
        Some("" | "*") => {
            Err("name one group, like Group:billing; * alone means all users".to_owned())
        }
        Some(name) => Ok(format!("{GROUP_PREFIX}{name}")),
        None => principal(text),
    }
}

/// The name of a flag's value, which the admin API spells in the same way.
fn name_of(value: impl clap::ValueEnum) -> String {
    value
        .to_possible_value()
        .expect("no value is skipped")
        .get_name()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_type_never_becomes_part_of_a_user_name() {
        for text in ["Group:x", "group:x"] {
            assert_eq!(acl_principal(text).unwrap(), "Group:x");
            assert!(principal(text).is_err());
        }
        for text in ["Group:", "Group:*", "Role:x"] {
            assert!(acl_principal(text).is_err(), "{text}");
        }
        assert_eq!(acl_principal("User:Group:x").unwrap(), "User:Group:x");
    }

    #[test]
    fn the_type_of_a_principal_is_optional() {
        for text in ["alice", "User:alice", "user:alice"] {
            assert_eq!(principal(text).unwrap(), "User:alice");
        }
        for name in ["*", "CN=a,O=b", "system:billing", "abcdé"] {
            assert_eq!(principal(name).unwrap(), format!("User:{name}"));
        }
        assert!(principal("").is_err() && principal("User:").is_err());
    }
}
