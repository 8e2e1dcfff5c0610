//! `chronikctl cert reload`: makes the nodes read their TLS files now, and shows what each port uses afterwards.

use chronik_admin::client::Client;
use chronik_admin::v1::{CertificatesReloaded, Expect, ReloadCertificatesRequest};

use crate::args::Consent;
use crate::change::{self, Plan};
use crate::clock;
use crate::cluster::admin;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone};
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only this node
    #[arg(long, value_name = "NODE")]
    node: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

const COLUMNS: [Column; 5] = [
    Column::number("node"),
    Column::text("port"),
    Column::text("certificate"),
    Column::text("expires"),
    Column::text("result"),
];

pub(super) async fn run(session: &Session, args: &Args) -> Result<Report, Failure> {
    let (client, view) = admin::view(session).await?;
    let mut plan = Plan::new(session, &view.cluster_id, "reload the certificates");
    plan.change(match args.node {
        Some(id) => format!(
            "node {} reads its TLS files again",
            admin::find_node(&view, id)?.node_id
        ),
        None => "all nodes read their TLS files again".to_owned(),
    });
    plan.change("connections that the new CAs and revocation lists do not accept are closed");
    plan.status_command = "chronikctl security status".to_owned();

    let request = ReloadCertificatesRequest {
        node_id: args.node,
        expect: Some(Expect {
            cluster_id: Some(view.cluster_id.clone()),
            term: None,
        }),
        dry_run: false,
        request_id: plan.request_id.clone(),
    };

    let act = async {
        let reload = async |to: &Client| {
            to.with_timeout(to.security().reload_certificates(request.clone()))
                .await
        };
        Ok(render(
            &view.cluster_id,
            &client.send_to_leader(reload).await?,
        ))
    };
    change::execute(session, &args.consent, plan, act).await
}

fn render(cluster_id: &str, reloaded: &CertificatesReloaded) -> Report {
    let mut report = Report::of("CertificatesReloaded", cluster_id, reloaded);
    let mut table = Table::new(&COLUMNS);
    let mut judge = |error: Option<String>| match error {
        Some(error) => {
            report.verdict = Verdict::SomeFailed;
            Cell::toned(Tone::Bad, error)
        }
        None => Cell::toned(Tone::Good, "ok"),
    };

    for node in &reloaded.nodes {
        if !node.reachable {
            let result = judge(Some(format!(
                "UNREACHABLE: {}",
                node.error.as_deref().unwrap_or_default()
            )));
            table.row(vec![
                node.node_id.into(),
                Cell::none(),
                Cell::none(),
                Cell::none(),
                result,
            ]);
        }
        for port in node
            .ports
            .iter()
            .filter(|port| port.certificate_subject.is_some())
        {
            table.row(vec![
                node.node_id.into(),
                port.name.as_str().into(),
                Cell::maybe(port.certificate_subject.as_ref()),
                Cell::maybe(port.certificate_expires_at_ms.map(clock::rfc3339)),
                judge(
                    port.reload_error
                        .as_ref()
                        .map(|error| format!("REFUSED: {error}")),
                ),
            ]);
        }
    }

    report
        .headlines
        .push(match (report.verdict, table.is_empty()) {
            (Verdict::Yes, true) => (Tone::Plain, "no port uses TLS".to_owned()),
            (Verdict::Yes, false) => (Tone::Good, "the certificates were reloaded".to_owned()),
            _ => (
                Tone::Bad,
                "some ports keep their previous certificates".to_owned(),
            ),
        });
    report.rows = Rows::Field("nodes");
    report.tables.push(table);
    report
}
