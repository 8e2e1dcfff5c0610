//! `chronikctl user`: SCRAM users. A password is salted here, so it never reaches the cluster.

use std::path::PathBuf;

use chronik_admin::v1::{self, DeleteUserRequest, SetUserRequest};
use chronik_admin::{Code, Override};
use chronik_context::read_new_password;
use chronik_security::Secret;
use chronik_security::scram::{DEFAULT_ITERATIONS, Hash, SaltedPassword};
use clap::Subcommand;

use super::{USER_PREFIX, user_name, with_table};
use crate::args::{Consent, override_flags};
use crate::change::access::AccessChange;
use crate::change::{Target, Value};
use crate::cluster::{access, clients};
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Table, Tone, operand, plural};
use crate::session::Session;
use crate::views::access::describe_credentials;

const LIST: &str = "chronikctl user list";

#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// Creates a user; it may do nothing until it gets ACLs or a role
    #[command(
        after_help = "Examples:\n  chronikctl user create alice    # prompts for the password\n  chronikctl user create billing --password-file billing.password --yes\n  pass show billing | chronikctl user create billing --password-file - --yes"
    )]
    Create(SetArgs),
    /// Replaces a user's password
    #[command(
        after_help = "Examples:\n  chronikctl user set-password alice\n  chronikctl user set-password billing --password-file new.password --mechanism SCRAM-SHA-512 --yes"
    )]
    SetPassword(SetArgs),
    /// Lists the users with their roles and mechanisms
    #[command(after_help = "Examples:\n  chronikctl user list")]
    List,
    /// Deletes a user; Chronik also deletes its API tokens and closes its connections
    #[command(after_help = "Examples:\n  chronikctl user delete alice --dry-run")]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SetArgs {
    /// The user's name
    #[arg(value_parser = user_name)]
    user: String,
    /// File with the new password, or - for standard input, instead of a prompt
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// SCRAM-SHA-256 or SCRAM-SHA-512; by default those that the user has, and both for a new user
    #[arg(long = "mechanism", value_name = "NAME,..", value_delimiter = ',', value_parser = mechanism)]
    mechanisms: Vec<Hash>,
    /// SCRAM iterations, 4096 to 16384; by default those that the user has, and 4096 for a new user
    #[arg(long, value_name = "COUNT")]
    iterations: Option<u32>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn]))]
pub(crate) struct DeleteArgs {
    /// The user's name
    #[arg(value_parser = user_name)]
    user: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(session: &Session, user: &User) -> Result<Report, Failure> {
    match user {
        User::Create(args) => set(session, args, true).await,
        User::SetPassword(args) => set(session, args, false).await,
        User::List => list(session).await,
        User::Delete(args) => delete(session, args).await,
    }
}

async fn list(session: &Session) -> Result<Report, Failure> {
    let (cluster_id, list) = access::users(session).await?;

    // Roles exist only in the admin API.
    let has_roles = session.has_admin().await;
    let mut columns = vec![Column::text("user"), Column::text("mechanisms")];
    if has_roles {
        columns.insert(1, Column::text("role"));
    }

    let mut table = Table::new(&columns);
    for user in &list.users {
        let mut cells: Vec<Cell> = vec![
            user.name.as_str().into(),
            describe_credentials(&user.credentials).into(),
        ];
        if has_roles {
            cells.insert(1, Cell::maybe(user.role.as_ref()));
        }
        table.row(cells);
    }

    Ok(with_table(
        Report::of("UserList", &cluster_id, &list),
        "users",
        table,
        "there are no users",
    ))
}

async fn set(session: &Session, args: &SetArgs, is_new: bool) -> Result<Report, Failure> {
    let name = &args.user;
    let (_, list) = access::users(session).await?;
    let before = list.users.iter().find(|user| user.name == *name);
    let (action, done) = match (is_new, before) {
        (true, None) => ("create user", "was created"),
        (false, Some(_)) => ("set the password of user", "has a new password"),
        (true, Some(_)) => {
            let hint = format!("chronikctl user set-password {}", operand(name));
            return Err(
                Failure::new(Code::AlreadyExists, format!("user {name} exists already")).hint(hint),
            );
        }
        (false, None) => {
            return Err(
                Failure::new(Code::NotFound, format!("there is no user {name:?}")).hint(LIST),
            );
        }
    };

    let present = before.map_or(&[][..], |user| &user.credentials);
    let mut change = AccessChange::begin(session, &format!("{action} {name}"), LIST).await?;

    // The plan does not depend on the password, so a dry run asks for none.
    let mut request = build_request(args, present, &"dry run".into())?;
    let after = change.preview(&request).await?.after.unwrap_or_default();
    change
        .plan
        .write(Target::User { name: name.clone() }, before, &after);

    match (is_new, &after.role) {
        (false, _) => change
            .plan
            .change("its previous password stops working, which cannot be undone"),
        (true, Some(role)) => change
            .plan
            .change(format!("it has the role {role}, from an existing binding")),
        (true, None) => {}
    }

    if !args.consent.dry_run {
        request = build_request(
            args,
            present,
            &read_new_password(name, args.password_file.as_deref())?,
        )?;
    }

    change
        .execute(&args.consent, &request, |_, report| {
            report
                .headlines
                .push((Tone::Strong, format!("user {name} {done}")))
        })
        .await
}

/// What no flag says stays as in the `present` credentials.
fn build_request(
    args: &SetArgs,
    present: &[v1::UserCredential],
    password: &Secret,
) -> Result<SetUserRequest, Failure> {
    let mut salted_passwords = Vec::new();
    for hash in Hash::ALL {
        let mechanism = hash.mechanism().to_string();
        let old = present.iter().find(|old| old.mechanism == mechanism);
        let is_default = args.mechanisms.is_empty() && (present.is_empty() || old.is_some());
        if is_default || args.mechanisms.contains(&hash) {
            let iterations = args
                .iterations
                .or(old.map(|old| old.iterations))
                .unwrap_or(DEFAULT_ITERATIONS);
            let salted = SaltedPassword::new(hash, password, iterations)
                .map_err(|error| Failure::usage(error.to_string()))?;
            salted_passwords.push(v1::SaltedPassword {
                mechanism,
                iterations,
                salted_password: salted.bytes.to_vec(),
                salt: salted.salt,
            });
        }
    }

    Ok(SetUserRequest {
        name: args.user.clone(),
        salted_passwords,
        ..Default::default()
    })
}

async fn delete(session: &Session, args: &DeleteArgs) -> Result<Report, Failure> {
    let name = &args.user;
    let request = DeleteUserRequest {
        name: name.clone(),
        ..Default::default()
    };
    let mut change = AccessChange::begin(session, &format!("delete user {name}"), LIST).await?;
    let planned = change.preview(&request).await?;
    let principal = format!("{USER_PREFIX}{name}");
    change
        .check_lockout(|caller| {
            caller.principal == principal
                && matches!(caller.mechanism.as_str(), "password" | "api-token")
        })
        .await?;

    change.plan.record(
        Target::User { name: name.clone() },
        planned.before.as_ref(),
        Value::Absent,
    );
    let connections = if change.is_chronik() {
        "and its connections are closed"
    } else {
        "but its open connections keep working; a deny ACL stops them"
    };
    change
        .plan
        .change(format!("{name} can no longer log in, {connections}"));
    if session.has_admin().await {
        change
            .plan
            .changes
            .extend(describe_connections(session, &principal).await);
    }
    for token in &planned.deleted_tokens {
        change
            .plan
            .change(format!("its API token {token} is deleted"));
    }

    let kept = if change.is_chronik() {
        "its ACLs, role and quotas stay, and would apply to a new user of this name"
    } else {
        "its ACLs and quotas stay, and would apply to a new user of this name"
    };
    change.plan.change(kept);
    change
        .plan
        .change("this cannot be undone, because the journal keeps no password");
    change
        .execute(&args.consent, &request, |_, report| {
            report
                .headlines
                .push((Tone::Strong, format!("user {name} was deleted")));
            report.headlines.push((Tone::Plain, kept.to_owned()));
        })
        .await
}

/// Returns a line for each of the clients with the most open connections of a user.
async fn describe_connections(session: &Session, principal: &str) -> Vec<String> {
    const MAX_CLIENTS: usize = 10;
    let rows = match clients::open_connections(session, principal).await {
        Ok(rows) if rows.is_empty() => return vec!["it has no open connection".to_owned()],
        Ok(rows) => rows,
        Err(failure) => {
            return vec![format!(
                "its open connections are unknown: {}",
                failure.error.message
            )];
        }
    };

    let mut lines = Vec::new();
    for row in rows.iter().take(MAX_CLIENTS) {
        lines.push(format!(
            "it has {} from {} with the client id {:?}",
            plural(row.connections, "open connection"),
            row.host.as_deref().unwrap_or("other hosts"),
            row.client_id.as_deref().unwrap_or_default()
        ));
    }
    if rows.len() > MAX_CLIENTS {
        lines.push("it has further connections, which chronikctl top clients shows".to_owned());
    }
    lines
}

fn mechanism(text: &str) -> Result<Hash, String> {
    let hash = text.parse().ok().and_then(Hash::of);
    hash.ok_or_else(|| "try SCRAM-SHA-256 or SCRAM-SHA-512; either also serves PLAIN".to_owned())
}
