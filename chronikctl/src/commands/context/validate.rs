//! `chronikctl context validate`: checks a context against the cluster at its addresses.

use std::collections::BTreeSet;

use chronik_admin::v1::{Identity, NodeStatusRequest};
use chronik_admin::{AdminError, Code};
use chronik_context::Port;
use chronik_security::tls::names_refusal;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;

use crate::exit::{Failure, Verdict};
use crate::kafka::Kafka;
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::{Broker, Session};

/// Every address of a context, and the result of probing it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ContextCheck {
    context: String,
    /// The pinned cluster id, or else the one reported by the first address.
    cluster_id: Option<String>,
    addresses: Vec<Address>,
    /// Who the admin API takes the caller for; absent without TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<Identity>,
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
    /// What to do about a problem with TLS, the login or the role.
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<String>,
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
    let broker = session.broker().await.ok();
    let has_admin_tls = broker.is_some_and(Broker::has_admin) && session.settings.login.uses_tls();
    let identity = if has_admin_tls {
        session.identify().await.ok()
    } else {
        None
    };
    if identity.is_some() && context.bootstrap.is_empty() {
        let found = session.kafka().await.map(|kafka| kafka.cluster_id);
        addresses.push(Address::new("kafka", "(from the admin API)", found));
    }

    let found = addresses
        .iter()
        .find_map(|address| address.cluster_id.clone());
    let cluster_id = context.cluster_id.clone().or(found);
    for checked_address in &mut addresses {
        if let (Some(expected), Some(present)) = (&cluster_id, &checked_address.cluster_id)
            && expected != present
        {
            checked_address.error = Some(format!("belongs to another cluster: {present}"));
        }
    }

    let checked = ContextCheck {
        context: context.name.clone(),
        cluster_id,
        addresses,
        identity,
    };
    let mut report = render(&checked);
    if report.verdict != Verdict::Yes
        && let Some(command) = context.start_command()
    {
        report
            .footers
            .push((Tone::Dim, format!("to start its nodes: {command}")));
    }
    if let Some(broker) = broker
        && context.admin.is_empty()
    {
        report
            .footers
            .push((Tone::Dim, format!("the cluster is {broker}")));
    }
    report
}

impl Address {
    /// `found` is the id of the cluster that has responded.
    fn new(listener: &'static str, address: &str, found: Result<String, Failure>) -> Address {
        let error = found.as_ref().err().map(|failure| &failure.error);
        let is_access = |error: &&AdminError| {
            matches!(
                error.code,
                Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument
            ) && !error.hint.is_empty()
        };

        Address {
            listener,
            address: address.to_owned(),
            error: error.map(|error| error.message.clone()),
            hint: error.filter(is_access).map(|error| error.hint.clone()),
            cluster_id: found.ok(),
        }
    }
}

async fn admin(session: &Session, address: &str) -> Address {
    let probe = async {
        let client = session.connect(address).await?;
        let status = client
            .with_timeout(client.node().status(NodeStatusRequest {}))
            .await?;
        if status.cluster_id.is_empty() {
            Err(Failure::new(
                Code::NotReady,
                "the node has not joined a cluster yet",
            ))
        } else {
            Ok(status.cluster_id)
        }
    };

    let login = &session.settings.login;
    let found = probe.await.map_err(|failure| {
        if names_refusal(&failure.error.message) {
            Failure::from(login.tls_failure(&failure.error.message))
        } else {
            failure.report_refusal(login, Port::Admin)
        }
    });
    Address::new("admin", address, found)
}

async fn kafka(session: &Session, address: &str) -> Address {
    let addresses = [address.to_owned()];
    let settings = &session.settings;
    let connected = Kafka::connect(&addresses, settings.timeouts, &settings.login).await;
    Address::new("kafka", address, connected.map(|kafka| kafka.cluster_id))
}

fn render(checked: &ContextCheck) -> Report {
    let columns = [
        Column::text("listener"),
        Column::text("address"),
        Column::text("result"),
        Column::text("cluster").wide(),
    ];
    let mut table = Table::new(&columns);
    for address in &checked.addresses {
        let verdict = match &address.error {
            None => Cell::toned(Tone::Good, "ok"),
            Some(error) => Cell::toned(Tone::Bad, format!("FAILED: {error}")),
        };
        table.row(vec![
            address.listener.into(),
            address.address.as_str().into(),
            verdict,
            Cell::maybe(address.cluster_id.as_ref()),
        ]);
    }

    let name = &checked.context;
    let failed = checked
        .addresses
        .iter()
        .filter(|address| address.error.is_some());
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
    report
        .footers
        .extend(checked.identity.iter().map(|identity| {
            let role = identity.role.as_deref().unwrap_or("none");
            (
                Tone::Plain,
                format!(
                    "logged in as {} ({}), role {role}",
                    identity.principal, identity.mechanism
                ),
            )
        }));

    let hints: BTreeSet<&String> = checked
        .addresses
        .iter()
        .flat_map(|address| &address.hint)
        .collect();
    report.footers.extend(
        hints
            .iter()
            .map(|hint| (Tone::Dim, format!("next: {hint}"))),
    );

    report.tables.push(table);
    report
}
