//! `chronikctl context validate`: checks a context against the cluster at its addresses.

use chronik_admin::client::Client;
use chronik_admin::v1::NodeStatusRequest;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use crate::context::Kind;
use crate::exit::Verdict;
use crate::kafka::Kafka;
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::Session;

/// Every address of a context, and the result of probing it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ContextCheck {
    context: String,
    /// The pinned cluster id, or else the one reported by the first address.
    cluster_id: Option<String>,
    addresses: Vec<Address>,
}

#[derive(Serialize, JsonSchema)]
struct Address {
    /// admin or kafka.
    listener: &'static str,
    address: String,
    /// The id of the cluster that responds at this address.
    cluster_id: Option<String>,
    /// Why the address failed validation.
    error: Option<String>,
}

pub(super) async fn run(session: &Session) -> Report {
    let context = &session.settings.context;
    let admin = join_all(context.admin.iter().map(|address| admin(session, address))).await;
    let kafka = join_all(
        context
            .bootstrap
            .iter()
            .map(|address| kafka(session, address)),
    )
    .await;
    let mut addresses: Vec<Address> = admin.into_iter().chain(kafka).collect();
    let found = addresses.iter().find_map(|one| one.cluster_id.clone());
    let cluster_id = context.cluster_id.clone().or(found);
    for one in &mut addresses {
        if let (Some(expected), Some(present)) = (&cluster_id, &one.cluster_id)
            && expected != present
        {
            one.error = Some(format!("belongs to another cluster: {present}"));
        }
    }
    let checked = ContextCheck {
        context: context.name.clone(),
        cluster_id,
        addresses,
    };
    render(&checked, context.kind)
}

async fn admin(session: &Session, address: &str) -> Address {
    let probe = async {
        let client = Client::connect(address, session.settings.timeouts).await?;
        client
            .with_timeout(client.node().status(NodeStatusRequest {}))
            .await
    };
    let (cluster_id, error) = match probe.await {
        Ok(status) if status.cluster_id.is_empty() => (
            None,
            Some("the node has not joined a cluster yet".to_owned()),
        ),
        Ok(status) => (Some(status.cluster_id), None),
        Err(error) => (None, Some(error.message)),
    };
    Address {
        listener: "admin",
        address: address.to_owned(),
        cluster_id,
        error,
    }
}

async fn kafka(session: &Session, address: &str) -> Address {
    let addresses = [address.to_owned()];
    let (cluster_id, error) = match Kafka::connect(&addresses, session.settings.timeouts).await {
        Ok(kafka) => (Some(kafka.cluster_id), None),
        Err(failure) => (None, Some(failure.error.message)),
    };
    Address {
        listener: "kafka",
        address: address.to_owned(),
        cluster_id,
        error,
    }
}

fn render(checked: &ContextCheck, kind: Kind) -> Report {
    let columns = [
        Column::text("listener"),
        Column::text("address"),
        Column::text("result"),
        Column::text("cluster").wide(),
    ];
    let mut table = Table::new(&columns);
    for one in &checked.addresses {
        let verdict = match &one.error {
            None => Cell::toned(Tone::Good, "ok"),
            Some(error) => Cell::toned(Tone::Bad, format!("FAILED: {error}")),
        };
        table.row(vec![
            one.listener.into(),
            one.address.as_str().into(),
            verdict,
            Cell::maybe(one.cluster_id.as_ref()),
        ]);
    }
    let name = &checked.context;
    let failed = checked.addresses.iter().filter(|one| one.error.is_some());
    let (tone, line) = match (failed.count(), checked.addresses.len()) {
        (_, 0) => (Tone::Bad, format!("context {name} has NO ADDRESSES")),
        (0, count) => (
            Tone::Good,
            match count {
                1 => format!("context {name}: 1 address ok"),
                _ => format!("context {name}: {count} addresses ok"),
            },
        ),
        (failed, count) => (
            Tone::Bad,
            format!("context {name}: {failed} of {count} addresses FAILED"),
        ),
    };
    let cluster_id = checked.cluster_id.as_deref().unwrap_or_default();
    let mut report = Report::of("ContextCheck", cluster_id, checked);
    report.rows = Rows::Field("addresses");
    if tone == Tone::Bad {
        report.verdict = Verdict::No;
    }
    report.headlines.push((tone, line));
    if kind == Kind::Kafka {
        let line =
            "this context has no admin API: only topic, group, produce and consume work".to_owned();
        report.footers.push((Tone::Dim, line));
    }
    report.tables.push(table);
    report
}
