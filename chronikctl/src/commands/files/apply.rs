//! `chronikctl apply`: changes topics, ACLs and quotas until the cluster agrees with a file.

use std::net::IpAddr;
use std::path::PathBuf;

use chronik_admin::{CheckCode, Override};

use super::compare::{Comparison, read_file};
use crate::args::{Consent, override_flags};
use crate::change::batch::Batch;
use crate::change::deletion::check_hash;
use crate::change::{Change, Target, Value};
use crate::exit::{Failure, Verdict};
use crate::output::{Report, quoted};
use crate::session::Session;
use crate::views::access::warn_unless_enforced;

/// The text of `--help`, which is the only description of the format that a terminal has.
pub(crate) const LONG_ABOUT: &str = r#"Creates and changes topics, ACLs and quotas as a file says

An entry is owned whole: a setting, operation or limit that it lacks is removed. What has no entry is left alone, unless
--prune is given. The command stops at the first failure, and running it again makes the remaining changes.

    match = "shop.*"    # only for --prune

    [[topics]]
    name = "shop.orders"
    partitions = 12
    replicas = 3
    config = { "retention.ms" = "7d" }

    [[acls]]
    principal = "User:billing"
    permission = "allow"
    operations = ["read", "describe"]
    resource = "topic"
    name = "shop."
    prefixed = true

    [[quotas]]
    user = "billing"
    limits = { consumer_byte_rate = "10MiB/s" }"#;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::ChecksWarn, Override::AcceptDataLoss]))]
pub(crate) struct Args {
    /// The file, as `export` writes it, or - for standard input
    file: PathBuf,
    /// Also delete what the file's match covers and the file does not list; requires the hash that --dry-run prints
    #[arg(long)]
    prune: bool,
    /// Hash of exactly the deletions that --dry-run listed
    #[arg(long, value_name = "HASH", requires = "prune")]
    hash: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let wanted = read_file(&args.file, args.prune)?;
    let file = args.file.display().to_string();
    let mut batch = Batch::begin(session, &format!("apply {file}")).await?;
    batch.plan.status_command = format!("chronikctl diff {}", quoted(&file));
    let comparison = Box::pin(Comparison::with_cluster(
        session,
        batch.kafka()?,
        &wanted,
        args.prune,
    ))
    .await?;

    batch.plan.checks.extend_from_slice(&comparison.conflicts);
    for write in &comparison.writes {
        if let Some(cause) = why_without_effect(write) {
            batch.plan.check(
                CheckCode::NoEffect,
                false,
                format!("{}: {cause}", write.describe_in_full()),
            );
        }
    }

    let mut writes = comparison.writes;
    writes.extend_from_slice(&comparison.prunes);
    batch
        .prepare(writes, &wanted.topics.unwrap_or_default())
        .await?;
    if !comparison.prunes.is_empty() {
        check_hash(
            &mut batch.plan,
            &args.consent,
            args.hash.as_deref(),
            &comparison.prunes,
            "item",
        )?;
    }

    let mut report = batch
        .execute(&args.consent, &format!("the cluster agrees with {file}"))
        .await?;
    report.warnings.extend(comparison.warnings);
    report
        .warnings
        .extend(batch.authorization_mode().and_then(warn_unless_enforced));

    // With --checks warn the rest of the file is applied, but the cluster still differs from it.
    if !comparison.conflicts.is_empty() && !args.consent.dry_run && report.verdict == Verdict::Yes {
        report.verdict = Verdict::No;
    }
    Ok(report)
}

/// Recognizes an ACL or a quota that a cluster would store, but that applies to no client. This is a check and not an
/// error of the file, because an export must be able to carry those that a cluster already has.
fn why_without_effect(write: &Change) -> Option<&'static str> {
    match &write.target {
        Target::Acl { acl } if write.after == Value::Flag(true) => {
            let is_wildcard = acl.resource_name == "*" && acl.pattern_type == "literal";
            if acl.host != "*" && acl.host.parse::<IpAddr>().is_err() {
                Some("the host must be an IP address")
            } else if acl.resource_name.ends_with('*') && !is_wildcard {
                Some("the name is not a pattern; write a prefix with prefixed = true, or * alone")
            } else if !acl.principal.starts_with("User:") && !acl.principal.starts_with("Group:") {
                Some("a principal begins with User: or Group:")
            } else if acl.principal == "Group:*" {
                Some("Group:* matches no client; name one group, or User:* for all clients")
            } else {
                None
            }
        }
        Target::Quota { entity, .. } if write.before == Value::Absent => {
            let mut names = entity.iter().filter_map(|part| part.name.as_deref());
            if names.any(|name| name.starts_with("User:") || matches!(name, "*" | "<default>")) {
                Some("write a user without User:, and the default as default_user = true")
            } else {
                None
            }
        }
        _ => None,
    }
}
