//! `chronikctl can-i`: asks whether the ACLs allow an operation, and which one decides.

use std::net::IpAddr;

use chronik_admin::client::Client;
use chronik_admin::v1::CanIRequest;
use clap::ValueEnum;

use super::acl::{Operation, ResourceType};
use super::{acl_principal, name_of, whoami};
use crate::exit::{Failure, Verdict};
use crate::output::{Report, Tone, quoted};
use crate::session::Session;
use crate::views::access::describe_acl;
use crate::views::access::warn_unless_enforced;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The operation
    #[arg(ignore_case = true)]
    operation: Operation,
    /// topic:NAME, group:NAME, transactional-id:NAME or cluster
    #[arg(value_parser = resource)]
    resource: (ResourceType, String),
    /// Ask about Group:NAME, or about a user without its groups; needs the admin role
    #[arg(long, value_name = "NAME", value_parser = acl_principal)]
    principal: Option<String>,
    /// The client's IP address, instead of this machine's
    #[arg(long, value_name = "IP")]
    host: Option<IpAddr>,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (resource_type, name) = &args.resource;
    if !resource_type.has(args.operation) {
        return Err(resource_type.explain_operations());
    }

    let request = &CanIRequest {
        principal: args.principal.clone(),
        host: args.host.map(|host| host.to_string()),
        operation: name_of(args.operation),
        resource_type: name_of(*resource_type),
        resource_name: name.clone(),
    };

    let (cluster_id, _) = whoami::identify(session).await?;
    let ask = |client: Client| async move {
        client
            .with_timeout(client.security().can_i(request.clone()))
            .await
    };
    let (_, decision) = session.query(ask).await?;
    let mut report = Report::of("AccessDecision", &cluster_id, &decision);
    let operation = &request.operation;
    let principal = &decision.principal;
    let resource = match resource_type {
        ResourceType::Cluster => "cluster".to_owned(),
        _ => format!("{} {}", request.resource_type, quoted(name)),
    };
    let (verdict, tone, answer) = if decision.allowed {
        (Verdict::Yes, Tone::Good, format!("yes: {principal} may"))
    } else {
        (Verdict::No, Tone::Bad, format!("no: {principal} may not"))
    };
    let reason = match &decision.acl {
        Some(acl) => format!("decided by the ACL: {}", describe_acl(acl)),
        None if decision.allowed => "it is a super user".to_owned(),
        None => {
            let grant = format!(
                "chronikctl acl create --allow {} --operation {operation} --{resource}",
                quoted(principal)
            );
            // Only with --principal are this command's credentials known to be an administrator's.
            let login = if args.principal.is_some() {
                ""
            } else {
                " with their own login"
            };
            format!("no ACL allows it; an administrator can add one{login}: {grant}")
        }
    };

    report.verdict = verdict;
    report.headlines = vec![
        (
            tone,
            format!("{answer} {operation} {resource} from {}", decision.host),
        ),
        (Tone::Plain, reason),
    ];
    report
        .warnings
        .extend(warn_unless_enforced(&decision.authorization_mode));
    Ok(report)
}

fn resource(text: &str) -> Result<(ResourceType, String), String> {
    let (resource_type, name) = text.split_once(':').unwrap_or((text, ""));
    match ResourceType::from_str(resource_type, true) {
        Ok(known) if (known == ResourceType::Cluster) == name.is_empty() => {
            Ok((known, name.to_owned()))
        }
        _ => Err("try topic:NAME, group:NAME, transactional-id:NAME or cluster".to_owned()),
    }
}
