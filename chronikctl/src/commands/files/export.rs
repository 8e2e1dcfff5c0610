//! `chronikctl export`: prints topics with their own settings, ACLs and quotas as TOML.

use chronik_admin::Code;
use chronik_admin::v1::AclFilter;

use super::compare::warning;
use super::format::ClusterFile;
use super::state::{State, list_matching_topics, why_unmanaged};
use crate::cluster::access;
use crate::cluster::definitions::read_topics;
use crate::cluster::kafka::replication::require_current_metadata;
use crate::exit::Failure;
use crate::output::Report;
use crate::pattern::Pattern;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only the topics, ACL resources and quota users with such a name, where * is any text; `apply --prune` needs this
    #[arg(value_parser = Pattern::parse)]
    pattern: Option<Pattern>,
    /// Only these sections
    #[arg(long, value_name = "SECTION,..", value_delimiter = ',')]
    only: Vec<Section>,
    /// Also from a broker that has lost the controller quorum. The file may be incomplete, so this excludes a pattern, which --prune needs
    #[arg(long, conflicts_with = "pattern")]
    stale: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Section {
    Topics,
    Acls,
    Quotas,
}

impl Args {
    fn wants(&self, section: Section) -> bool {
        self.only.is_empty() || self.only.contains(&section)
    }
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    Box::pin(export(session, args)).await.map_err(|failure| {
        if failure.error.code == Code::PermissionDenied {
            failure
                .hint("ask for that right, or export less with a pattern such as 'PREFIX*' or --only topics")
        } else {
            failure
        }
    })
}

async fn export(session: &Session, args: &Args) -> Result<Report, Failure> {
    let mut kafka = session.verified_kafka().await?;
    if !args.stale {
        require_current_metadata(&mut kafka)
            .await
            .map_err(|failure| {
                failure.hint("name another broker with -b; --stale exports what this one knows")
            })?;
    }

    let pattern = args.pattern.clone().unwrap_or_else(Pattern::all);
    let mut state = State {
        pattern: args.pattern.clone(),
        ..State::default()
    };
    let mut warnings = Vec::new();

    if args.wants(Section::Topics) {
        let names = list_matching_topics(&mut kafka, &pattern).await?;
        let topics = read_topics(&mut kafka, &names).await?;
        for (topic, definition) in &topics {
            for (name, value) in &definition.overrides {
                if let Some(cause) = why_unmanaged(name, value) {
                    warnings.push(warning(
                        "NOT_EXPORTED",
                        format!("topic {topic}: {name} {cause}, and is left out"),
                    ));
                }
            }
        }
        state.topics = Some(topics);
    }

    if args.wants(Section::Acls) {
        match access::acls(session, &[AclFilter::default()]).await {
            Ok((_, mut list)) => {
                list.acls.retain(|acl| pattern.matches_acl(acl));
                state.acls = Some(list.acls);
            }
            Err(failure) if failure.is_not_offered() && args.only.is_empty() => {
                warnings.push(warning("NOT_EXPORTED", failure.error.message));
            }
            Err(failure) => return Err(failure),
        }
    }

    if args.wants(Section::Quotas) {
        let (_, mut list) = access::quotas(session).await?;
        list.quotas
            .retain(|quota| pattern.matches_quota(quota) && !quota.values.is_empty());
        state.quotas = Some(list.quotas);
    }

    let mut report = Report::of_document(
        "ClusterFile",
        &kafka.cluster_id,
        &ClusterFile::from_state(&state),
    );
    report.warnings = warnings;
    Ok(report)
}
