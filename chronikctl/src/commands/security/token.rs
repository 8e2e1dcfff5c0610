//! `chronikctl token`: bearer tokens for the admin API.

use std::time::Duration;

use chronik_admin::v1::{CreateTokenRequest, DeleteTokenRequest};
use chronik_security::api_token;
use clap::Subcommand;

use super::{principal, role, with_table};
use crate::args::{Consent, interval};
use crate::change::Target;
use crate::change::access::AccessChange;
use crate::clock;
use crate::cluster::access;
use crate::exit::Failure;
use crate::output::{
    Cell, Column, Format, Report, Table, Tone, Warning, duration_ms, note, quoted,
};
use crate::session::Session;

const LIST: &str = "chronikctl token list";
const COLUMNS: [Column; 5] = [
    Column::text("name"),
    Column::text("principal"),
    Column::text("state"),
    Column::text("created"),
    Column::text("expires"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Creates a token with the role of a principal, and prints it this once
    #[command(
        after_help = "Examples:\n  chronikctl token create scraper --user prometheus --yes > scraper.token\n  chronikctl token create ci --user deploy --expires-in 90d"
    )]
    Create(CreateArgs),
    /// Lists the tokens by name, expired ones included
    #[command(after_help = "Examples:\n  chronikctl token list")]
    List,
    /// Revokes a token
    #[command(after_help = "Examples:\n  chronikctl token delete ci --yes")]
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// A name for the token, unique in the cluster
    name: String,
    /// The principal that the token logs in as; it needs a role, but no password
    #[arg(long = "user", alias = "principal", value_name = "NAME", value_parser = principal)]
    principal: String,
    /// The token's lifetime, such as 90d; without it the token never expires
    #[arg(long, value_name = "TIME", value_parser = interval)]
    expires_in: Option<Duration>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// The token's name
    #[arg(value_name = "NAME")]
    token: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(session: &Session, token: &Token) -> Result<Report, Failure> {
    match token {
        Token::Create(args) => create(session, args).await,
        Token::List => list(session).await,
        Token::Delete(args) => delete(session, args).await,
    }
}

async fn list(session: &Session) -> Result<Report, Failure> {
    let (cluster_id, list) = access::tokens(session).await?;
    let time = |ms: i64| clock::rfc3339(ms.cast_unsigned());
    let mut table = Table::new(&COLUMNS);
    for token in &list.tokens {
        table.row(vec![
            token.name.as_str().into(),
            token.principal.as_str().into(),
            if token.expired {
                Cell::toned(Tone::Warn, "expired")
            } else {
                Cell::toned(Tone::Good, "valid")
            },
            time(token.created_at_ms).into(),
            Cell::maybe(token.expires_at_ms.map(time)),
        ]);
    }

    Ok(with_table(
        Report::of("TokenList", &cluster_id, &list),
        "tokens",
        table,
        "there are no API tokens",
    ))
}

async fn create(session: &Session, args: &CreateArgs) -> Result<Report, Failure> {
    let name = &args.name;
    let principal = &args.principal;
    let request = CreateTokenRequest {
        name: name.clone(),
        principal: principal.clone(),
        lifetime_ms: args
            .expires_in
            .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        ..Default::default()
    };

    let mut change =
        AccessChange::begin_on_admin(session, &format!("create API token {name}"), LIST).await?;
    change.preview(&request).await?;
    let (_, roles) = role::fetch(session).await?;
    let role = role::effective_roles(&roles)
        .get(principal.as_str())
        .map(|(role, _)| *role);
    change.plan.change(format!(
        "it logs in as {principal}, whose role is {}",
        role.unwrap_or("none")
    ));
    change
        .plan
        .record(Target::Token { name: name.clone() }, false, true);
    change.plan.change(match request.lifetime_ms {
        Some(ms) => format!("it expires after {}", duration_ms(ms)),
        None => "it never expires".to_owned(),
    });

    let printer = &session.settings.printer;
    let executed = change.execute(&args.consent, &request, |created, report| {
        report.headlines.push((Tone::Plain, created.token.clone()));
        // These forms print nothing but a table.
        if printer.format == Format::Tsv || !printer.columns.is_empty() {
            let mut table = Table::new(&[Column::text("token")]);
            table.row(vec![created.token.as_str().into()]);
            report.tables.push(table);
        }
        report.footers.push((Tone::Plain, format!("API token {name} was created; it cannot be shown again")));
        if role.is_none() {
            report.warnings.push(Warning {
                code: "NO_ROLE".to_owned(),
                message: format!("the token has no access until its principal has a role: chronikctl role set {} viewer", quoted(principal)),
            });
        }
    });
    let mut report = executed.await?;

    // Standard output has only the token, so that it can be redirected into a file for --token-from.
    if !args.consent.dry_run && printer.is_human_readable() {
        report.footers.drain(..).for_each(|(_, line)| note(&line));
    }
    Ok(report)
}

async fn delete(session: &Session, args: &DeleteArgs) -> Result<Report, Failure> {
    let name = &args.token;
    // An error message or the journal would repeat it.
    if name.starts_with(api_token::PREFIX) && name.len() == api_token::generate().expose().len() {
        return Err(Failure::usage("this is a token; give its name instead").hint(LIST));
    }

    let request = DeleteTokenRequest {
        name: name.clone(),
        ..Default::default()
    };
    let mut change =
        AccessChange::begin_on_admin(session, &format!("delete API token {name}"), LIST).await?;
    change.preview(&request).await?;
    change
        .plan
        .record(Target::Token { name: name.clone() }, true, false);
    change.plan.change("requests with this token are refused");

    change
        .execute(&args.consent, &request, |_, report| {
            report
                .headlines
                .push((Tone::Strong, format!("API token {name} was deleted")))
        })
        .await
}
