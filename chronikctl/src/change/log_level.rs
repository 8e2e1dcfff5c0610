//! Changes the log level of a running Chronik node.

use chronik_admin::Code;
use chronik_admin::client::Client;
use chronik_admin::v1::{Expect, LogLevel, SetLogLevelRequest};

use crate::args::Consent;
use crate::change::{self, Plan, Target};
use crate::cluster::admin;
use crate::exit::Failure;
use crate::output::{Report, Tone};
use crate::session::Session;

pub(crate) async fn change(
    session: &Session,
    node: u64,
    level: &str,
    consent: &Consent,
) -> Result<Report, Failure> {
    let (client, view) = admin::view(session).await?;
    let row = admin::find_node(&view, node)?;
    let status = row.status.as_ref().ok_or_else(|| {
        let message = format!("node {node} is unreachable");
        Failure::new(Code::Unreachable, message).hint(format!("chronikctl explain node {node}"))
    })?;
    let mut plan = Plan::new(
        session,
        &view.cluster_id,
        format!("change the log level of node {node}"),
    );
    plan.write(Target::LogLevel { node }, status.log_level.as_str(), level);

    let request = SetLogLevelRequest {
        level: level.to_owned(),
        node_id: Some(node),
        expect: Some(Expect {
            cluster_id: Some(view.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    };

    let dry_run = SetLogLevelRequest {
        dry_run: true,
        ..request.clone()
    };

    // An invalid level is rejected before the confirmation prompt.
    client
        .with_timeout(client.node().set_log_level(dry_run))
        .await?;
    let act = act(&client, request, &view.cluster_id);
    change::execute(session, consent, plan, act).await
}

async fn act(
    client: &Client,
    request: SetLogLevelRequest,
    cluster_id: &str,
) -> Result<Report, Failure> {
    let set = async |to: &Client| {
        to.with_timeout(to.node().set_log_level(request.clone()))
            .await
    };
    let changed: LogLevel = client.send_to_leader(set).await?;
    let mut report = Report::of("LogLevel", cluster_id, &changed);
    let line = format!(
        "node {}: log level {} -> {}",
        changed.node_id, changed.previous, changed.level
    );
    report.headlines.push((Tone::Good, line));
    Ok(report)
}
