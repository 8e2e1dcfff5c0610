//! `chronikctl context`: named clusters, stored in a per-user file.

mod validate;

use chronik_context::{Access, ContextFile, RegistryAccess};
use clap::Subcommand;
use schemars::JsonSchema;
use serde::Serialize;

use crate::config::Sources;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, note};
use crate::pattern::Pattern;
use crate::records::DataFormat;
use crate::session::Session;

pub(crate) use validate::ContextCheck;

#[derive(Debug, Subcommand)]
pub(crate) enum Context {
    /// Lists all contexts
    #[command(after_help = "Examples:\n  chronikctl context list")]
    List,
    /// Shows the context that commands would use now, or the named one
    #[command(
        after_help = "Examples:\n  chronikctl context show\n  chronikctl context show production -o json\n  chronikctl context show --explain\n  chronikctl context show --columns prompt --no-headers    # one word for a shell prompt"
    )]
    Show {
        /// Name of the context
        #[arg(conflicts_with = "explain")]
        name: Option<String>,
        /// Show where each value comes from
        #[arg(long)]
        explain: bool,
    },
    /// Saves a context, replacing any with the same name
    #[command(
        after_help = "Examples:\n  chronikctl context add production --admin 10.0.0.1:9292,10.0.0.2:9292 --protect\n  chronikctl context add secure --admin kafka-1:9292 --tls-ca ca.crt --sasl-user alice --password-from 'command:pass show kafka'\n  chronikctl context add legacy -b kafka:9092\n  chronikctl context add hosted -F client.properties --read-only\n  chronikctl context add shop -b kafka:9092 --registry https://registry:8081 --key-as 'orders*=long'"
    )]
    Add(Box<Add>),
    /// Selects the context for all later commands
    #[command(after_help = "Examples:\n  chronikctl context use production")]
    Use {
        /// Name of the context
        name: String,
    },
    /// Removes a context from this machine; the cluster is not touched
    #[command(after_help = "Examples:\n  chronikctl context delete staging")]
    Delete {
        /// Name of the context
        name: String,
    },
    /// Probes every address of a context; exits 10 if any is not as expected
    #[command(
        after_help = "Examples:\n  chronikctl context validate\n  chronikctl context validate -c production"
    )]
    Validate,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// Name of the context
    name: String,
    /// Require typing the context's name to confirm changes
    #[arg(long)]
    protect: bool,
    /// Reject all changes
    #[arg(long)]
    read_only: bool,
    /// The format of the values in these topics, as in 'shop.*=registry'; see `consume --help`. May be repeated
    #[arg(long, value_name = "PATTERN=FORMAT", value_parser = parse_topic_format)]
    value_as: Vec<(String, String)>,
    /// The format of their keys
    #[arg(long, value_name = "PATTERN=FORMAT", value_parser = parse_topic_format)]
    key_as: Vec<(String, String)>,
    #[command(flatten)]
    registry: RegistryAccess,
}

fn parse_topic_format(text: &str) -> Result<(String, String), String> {
    let (pattern, format) = text
        .split_once('=')
        .ok_or("expected PATTERN=FORMAT, such as 'orders*=registry'")?;
    Pattern::parse(pattern)?;
    Ok((pattern.to_owned(), DataFormat::parse(format)?.to_string()))
}

/// A context with its name.
#[derive(Serialize, JsonSchema)]
pub(crate) struct NamedContext {
    name: String,
    /// Used when no other is chosen.
    current: bool,
    #[serde(flatten)]
    context: chronik_context::Context,
    #[serde(skip_serializing_if = "Option::is_none")]
    sources: Option<Sources>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ContextList {
    contexts: Vec<NamedContext>,
}

const COLUMNS: [Column; 7] = [
    Column::text("context"),
    Column::text("admin"),
    Column::text("kafka"),
    Column::text("cluster"),
    Column::text("protection"),
    Column::text("login"),
    Column::text("prompt").wide(),
];

pub(crate) async fn run(session: &Session, command: &Context) -> Result<Report, Failure> {
    match command {
        Context::List => list(session),
        Context::Show { explain: true, .. } => show_sources(session),
        Context::Show { name, .. } => show(session, name.as_deref()),
        Context::Add(add) => add_context(session, add),
        Context::Use { name } => use_context(session, name),
        Context::Delete { name } => delete_context(session, name),
        Context::Validate => Ok(validate::run(session).await),
    }
}

fn list(session: &Session) -> Result<Report, Failure> {
    let known = ContextFile::read(&session.settings.paths.contexts)?;
    let described = known.contexts.iter().map(|(name, context)| NamedContext {
        name: name.clone(),
        current: known.current.as_ref() == Some(name),
        context: context.clone(),
        sources: None,
    });
    let contexts: Vec<NamedContext> = described.collect();
    let mut table = Table::new(&COLUMNS);
    contexts.iter().for_each(|context| table.row(row(context)));
    if contexts.is_empty() {
        note("no contexts yet; commands use 127.0.0.1:9292");
    }

    let mut report = Report::of("ContextList", "", &ContextList { contexts });
    report.rows = Rows::Field("contexts");
    report.tables.push(table);
    Ok(report)
}

/// Makes no network request: a shell may run this before every prompt.
fn show(session: &Session, name: Option<&str>) -> Result<Report, Failure> {
    let known = ContextFile::read(&session.settings.paths.contexts)?;
    let context = match name {
        None => session.settings.context.clone(),
        Some(name) => {
            let found = known.contexts.get(name).cloned();
            let mut context = found.ok_or_else(|| unknown(name))?;
            context.name = name.to_owned();
            context
        }
    };
    Ok(described(context, &known))
}

/// Shows the context that commands would use now, with the source of each value.
fn show_sources(session: &Session) -> Result<Report, Failure> {
    let known = ContextFile::read(&session.settings.paths.contexts)?;
    let context = &session.settings.context;
    let sources = &session.settings.sources;
    let mut report = described(context.clone(), &known);
    report.data["sources"] = serde_json::to_value(sources).expect("text serializes to JSON");

    let mut table = Table::new(&[
        Column::text("property"),
        Column::text("value"),
        Column::text("source"),
    ]);
    for (what, value, from) in [
        ("context", context.name.clone(), &sources.context),
        ("admin", context.written_admin().join(","), &sources.admin),
        ("kafka", context.bootstrap.join(","), &sources.bootstrap),
        ("contexts", "-".to_owned(), &sources.file),
    ] {
        table.row(vec![what.into(), some(&value), some(from)]);
    }

    for (key, value) in context.access.entries() {
        table.row(vec![
            key.into(),
            value.into(),
            Cell::maybe(sources.access.get(key)),
        ]);
    }
    for property in &context.access.property_flags {
        table.row(vec![
            "property".into(),
            property.as_str().into(),
            "-X".into(),
        ]);
    }

    report.tables = vec![table];
    Ok(report)
}

fn some(text: &str) -> Cell {
    Cell::maybe(Some(text).filter(|text| !text.is_empty()))
}

fn add_context(session: &Session, add: &Add) -> Result<Report, Failure> {
    let file = &session.settings.paths.contexts;
    let mut known = ContextFile::read(file)?;
    let given = &session.settings.context;
    if !given.is_ad_hoc {
        return Err(Failure::usage("a context needs addresses")
            .hint("add -b HOST:PORT or --admin HOST:PORT"));
    }

    // The new context inherits no credentials from the current one.
    let access = session.settings.given_access.clone().with_absolute_paths();
    if !access.has_properties() {
        access.mechanism()?;
    }
    add.registry.check()?;
    let context = chronik_context::Context {
        access,
        registry: add.registry.clone().with_absolute_paths(),
        key_as: add.key_as.iter().cloned().collect(),
        value_as: add.value_as.iter().cloned().collect(),
        name: add.name.clone(),
        admin: given.written_admin(),
        bootstrap: given.bootstrap.clone(),
        protect: add.protect,
        read_only: add.read_only,
        ..chronik_context::Context::default()
    };
    known.contexts.insert(add.name.clone(), context.clone());
    known.current.get_or_insert_with(|| add.name.clone());
    known.write(file)?;
    Ok(described(context, &known))
}

fn use_context(session: &Session, name: &str) -> Result<Report, Failure> {
    let file = &session.settings.paths.contexts;
    let mut known = ContextFile::read(file)?;
    let mut context = known
        .contexts
        .get(name)
        .cloned()
        .ok_or_else(|| unknown(name))?;
    context.name = name.to_owned();
    known.current = Some(name.to_owned());
    known.write(file)?;
    Ok(described(context, &known))
}

/// Prints the deleted context, so that it can be added again.
fn delete_context(session: &Session, name: &str) -> Result<Report, Failure> {
    let file = &session.settings.paths.contexts;
    let mut known = ContextFile::read(file)?;
    let mut context = known.contexts.remove(name).ok_or_else(|| unknown(name))?;
    context.name = name.to_owned();
    // No other context takes its place: the next command would reach a cluster that the user has not chosen.
    let was_current = known.current.take_if(|current| *current == name).is_some();
    known.write(file)?;

    let mut report = described(context, &known);
    report
        .headlines
        .push((Tone::Good, format!("deleted context {name}")));
    if was_current {
        let line = "no context is current now; choose one with chronikctl context use NAME";
        report.footers.push((Tone::Dim, line.to_owned()));
    }
    Ok(report)
}

fn described(context: chronik_context::Context, known: &ContextFile) -> Report {
    let named = NamedContext {
        name: context.name.clone(),
        current: known.current.as_ref() == Some(&context.name),
        context,
        sources: None,
    };

    let mut table = Table::new(&COLUMNS);
    table.row(row(&named));
    let mut report = Report::of("Context", "", &named);
    report.tables.push(table);
    for line in describe_formats(&named.context) {
        report.footers.push((Tone::Plain, line));
    }
    report
}

fn describe_formats(context: &chronik_context::Context) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(url) = &context.registry.registry {
        lines.push(format!("schema registry: {url}"));
    }
    for (pattern, format) in &context.key_as {
        lines.push(format!("keys of {pattern}: {format}"));
    }
    for (pattern, format) in &context.value_as {
        lines.push(format!("values of {pattern}: {format}"));
    }
    lines
}

fn row(named: &NamedContext) -> Vec<Cell> {
    let context = &named.context;
    let name = if named.current {
        Cell::toned(Tone::Good, format!("{} *", named.name))
    } else {
        Cell::from(&named.name)
    };
    let list = |addresses: &[String]| {
        if addresses.is_empty() {
            Cell::none()
        } else {
            addresses.join(",").into()
        }
    };

    let protection = match (context.protect, context.read_only) {
        (_, true) => Cell::toned(Tone::Warn, "read-only"),
        (true, false) => Cell::toned(Tone::Warn, "PROTECTED"),
        (false, false) => Cell::none(),
    };
    let prompt = match (context.protect, context.read_only) {
        (_, true) => Cell::toned(Tone::Warn, format!("{}(ro)", named.name)),
        (true, false) => Cell::toned(Tone::Warn, format!("{}!", named.name)),
        (false, false) => Cell::from(&named.name),
    };

    vec![
        name,
        list(&context.written_admin()),
        list(&context.bootstrap),
        Cell::maybe(context.cluster_id.as_ref()),
        protection,
        some(&describe_login(&context.access)),
        prompt,
    ]
}

/// `tls,certificate,alice`.
fn describe_login(access: &Access) -> String {
    let parts = [
        access.has_properties().then_some("properties"),
        access.tls_files().map(|_| "tls"),
        access.tls_cert.as_ref().map(|_| "certificate"),
        access.token_from.as_ref().map(|_| "token"),
        access.sasl_user.as_deref(),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(",")
}

fn unknown(name: &str) -> Failure {
    chronik_context::Error::unknown_context(name).into()
}
