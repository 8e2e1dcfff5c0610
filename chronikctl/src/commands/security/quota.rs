//! `chronikctl quota`: Kafka's client quotas.

use std::net::IpAddr;

use chronik_admin::Code;
use chronik_admin::v1::{AlterQuotaRequest, QuotaChanged, QuotaEntityPart};
use clap::{ArgGroup, Subcommand};

use super::{user_name, with_table};
use crate::args::{Consent, rate};
use crate::change::access::AccessChange;
use crate::change::{self, Change, Target};
use crate::cluster::access::{self, QUOTA_KEYS};
use crate::exit::Failure;
use crate::output::{Column, Report, Table, Tone};
use crate::session::Session;
use crate::views::access::{describe_entity, format_quota};

const LIST: &str = "chronikctl quota list";
const COLUMNS: [Column; 3] = [
    Column::text("entity"),
    Column::text("quota"),
    Column::number("limit"),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Sets quotas of a user, a client id, both, or an IP address; all but --max-partitions apply per node, and none removes one
    #[command(
        after_help = "Examples:\n  chronikctl quota set --user alice --producer-byte-rate 10MiB/s --consumer-byte-rate 20MiB/s\n  chronikctl quota set --default-user --default-client-id --request-percentage 50\n  chronikctl quota set --ip 10.0.0.7 --connection-creation-rate 20/s\n  chronikctl quota set --default-user --max-connections 500 --max-partitions 2000\n  chronikctl quota set --user alice --producer-byte-rate none"
    )]
    Set(SetArgs),
    /// Lists all quotas, or those of the entities that have the given parts
    #[command(
        after_help = "Examples:\n  chronikctl quota list\n  chronikctl quota list --user alice"
    )]
    List(Entity),
    /// Removes all quotas of one entity
    #[command(
        after_help = "Examples:\n  chronikctl quota delete --user alice --yes\n  chronikctl quota delete --default-ip"
    )]
    Delete(DeleteArgs),
}

/// What a quota is set for.
#[derive(Debug, clap::Args)]
pub(crate) struct Entity {
    /// This user
    #[arg(long, value_name = "NAME", value_parser = user_name)]
    user: Option<String>,
    /// Each user that has no quota of its own
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// This client id
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Each client id that has no quota of its own
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
    /// This IP address, which has only a connection creation rate
    #[arg(long, value_name = "IP")]
    ip: Option<IpAddr>,
    /// Each IP address that has no quota of its own
    #[arg(long, conflicts_with = "ip")]
    default_ip: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("limits").args(QUOTA_KEYS).required(true).multiple(true))]
pub(crate) struct SetArgs {
    #[command(flatten)]
    entity: Entity,
    /// Bytes produced per second, such as 10MiB/s
    #[arg(long, value_name = "RATE", value_parser = byte_rate)]
    producer_byte_rate: Option<Limit>,
    /// Bytes fetched per second, such as 20MiB/s
    #[arg(long, value_name = "RATE", value_parser = byte_rate)]
    consumer_byte_rate: Option<Limit>,
    /// Time spent on requests, in percent of one thread
    #[arg(long, value_name = "PERCENT", value_parser = |text: &str| number(text, "%"))]
    request_percentage: Option<Limit>,
    /// Partitions created or deleted per second, such as 10/s
    #[arg(long, value_name = "COUNT/s", value_parser = |text: &str| number(text, "/s"))]
    controller_mutation_rate: Option<Limit>,
    /// New connections per second from an IP address, such as 20/s
    #[arg(long, value_name = "COUNT/s", value_parser = |text: &str| number(text, "/s"))]
    connection_creation_rate: Option<Limit>,
    /// Open connections of a user to each node
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| number(text, ""))]
    max_connections: Option<Limit>,
    /// Partitions of all topics that a user has created, in the whole cluster
    #[arg(long, value_name = "COUNT", value_parser = |text: &str| number(text, ""))]
    max_partitions: Option<Limit>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    entity: Entity,
    #[command(flatten)]
    consent: Consent,
}

/// `None` removes the quota.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<f64>);

impl Entity {
    fn parts(&self) -> Vec<QuotaEntityPart> {
        let parts = [
            ("user", self.user.clone(), self.default_user),
            ("client-id", self.client_id.clone(), self.default_client_id),
            (
                "ip",
                self.ip.map(|ip| ip.to_canonical().to_string()),
                self.default_ip,
            ),
        ];

        let given = parts
            .into_iter()
            .filter(|(_, name, is_default)| name.is_some() || *is_default);
        given
            .map(|(entity_type, name, _)| QuotaEntityPart {
                entity_type: entity_type.to_owned(),
                name,
            })
            .collect()
    }

    fn request(&self) -> Result<AlterQuotaRequest, Failure> {
        let entity = self.parts();
        if entity.is_empty() {
            return Err(Failure::usage("the quota's entity is missing")
                .hint("add --user, --client-id or --ip, or --default-user, --default-client-id or --default-ip"));
        }
        Ok(AlterQuotaRequest {
            entity,
            ..Default::default()
        })
    }
}

pub(crate) async fn run(session: &Session, quota: &Quota) -> Result<Report, Failure> {
    match quota {
        Quota::Set(args) => set(session, args).await,
        Quota::List(entity) => list(session, entity).await,
        Quota::Delete(args) => {
            let request = AlterQuotaRequest {
                remove: QUOTA_KEYS.map(str::to_owned).into(),
                ..args.entity.request()?
            };
            alter(session, &args.consent, "delete", &request).await
        }
    }
}

async fn list(session: &Session, entity: &Entity) -> Result<Report, Failure> {
    let (cluster_id, mut list) = access::quotas(session).await?;
    let wanted = entity.parts();
    list.quotas
        .retain(|quota| wanted.iter().all(|part| quota.entity.contains(part)));

    let mut table = Table::new(&COLUMNS);
    for quota in &list.quotas {
        for (key, value) in &quota.values {
            table.row(vec![
                describe_entity(&quota.entity).into(),
                key.into(),
                format_quota(key, Some(*value)).into(),
            ]);
        }
    }

    Ok(with_table(
        Report::of("QuotaList", &cluster_id, &list),
        "quotas",
        table,
        "no quota was found",
    ))
}

async fn set(session: &Session, args: &SetArgs) -> Result<Report, Failure> {
    let mut request = args.entity.request()?;
    let limits = [
        args.producer_byte_rate,
        args.consumer_byte_rate,
        args.request_percentage,
        args.controller_mutation_rate,
        args.connection_creation_rate,
        args.max_connections,
        args.max_partitions,
    ];

    for (key, limit) in QUOTA_KEYS.into_iter().zip(limits) {
        match limit {
            Some(Limit(Some(value))) => _ = request.set.insert(key.to_owned(), value),
            Some(Limit(None)) => request.remove.push(key.to_owned()),
            None => {}
        }
    }

    alter(session, &args.consent, "set", &request).await
}

async fn alter(
    session: &Session,
    consent: &Consent,
    verb: &str,
    request: &AlterQuotaRequest,
) -> Result<Report, Failure> {
    let entity = describe_entity(&request.entity);
    let mut change =
        AccessChange::begin(session, &format!("{verb} the quotas of {entity}"), LIST).await?;
    let planned = change.preview(request).await?;
    if planned.previous_values.is_empty() && planned.values.is_empty() {
        return Err(Failure::new(Code::NotFound, format!("{entity} has no quota")).hint(LIST));
    }

    for write in list_changes(&planned) {
        change.plan.write(write.target, write.before, write.after);
    }

    let plan = change.plan.clone();
    let act = Box::pin(async {
        // The journal must have the values that are really overwritten.
        if change.preview(request).await?.previous_values != planned.previous_values {
            let message = format!(
                "nothing was changed: the quotas of {entity} have been changed since the plan was made"
            );
            return Err(Failure::new(Code::Stale, message).hint(LIST));
        }
        change
            .apply(request, |changed, report| {
                report
                    .headlines
                    .push((Tone::Strong, format!("quotas of {entity}, on each node:")));
                report.headlines.extend(
                    list_changes(changed)
                        .iter()
                        .map(|line| (Tone::Plain, format!("  {line}"))),
                );
            })
            .await
    });
    change::execute(session, consent, plan, act).await
}

/// Includes the quotas of the entity that stay as they are.
fn list_changes(changed: &QuotaChanged) -> Vec<Change> {
    let mut changes = Vec::new();
    for key in QUOTA_KEYS {
        let before = changed.previous_values.get(key).copied();
        let after = changed.values.get(key).copied();
        if before.is_some() || after.is_some() {
            let target = Target::Quota {
                entity: changed.entity.clone(),
                key: key.to_owned(),
            };
            changes.push(Change::new(target, before, after));
        }
    }
    changes
}

fn byte_rate(text: &str) -> Result<Limit, String> {
    Ok(Limit(rate(text)?.0.map(|bytes| bytes as f64)))
}

/// A positive number, whose unit is optional.
fn number(text: &str, unit: &str) -> Result<Limit, String> {
    if text.starts_with('+') {
        return Err(format!("{text:?} is relative; give the new limit itself"));
    }

    match text.strip_suffix(unit).unwrap_or(text).parse::<f64>() {
        Ok(value) if value.is_finite() && value > 0.0 => Ok(Limit(Some(value))),
        _ if text == "none" => Ok(Limit(None)),
        _ => Err(format!(
            "{text:?} is not a positive number; try 50{unit} or none"
        )),
    }
}
