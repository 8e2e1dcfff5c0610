//! `chronikctl security status`: shows how far a cluster is secured.

use chronik_admin::v1::PortSecurity;

use crate::clock;
use crate::cluster::access;
use crate::exit::Failure;
use crate::output::{Cell, Column, Report, Rows, Table, Tone, plural};
use crate::session::Session;

const PORTS: [Column; 8] = [
    Column::number("node"),
    Column::text("port"),
    Column::text("address"),
    Column::text("mode"),
    Column::text("state"),
    Column::number("plaintext"),
    Column::text("expires"),
    Column::text("certificate").wide(),
];
const CLIENTS: [Column; 4] = [
    Column::number("node"),
    Column::text("port"),
    Column::text("plaintext-client"),
    Column::number("connections"),
];

pub(super) async fn run(session: &Session) -> Result<Report, Failure> {
    let (_, status) = access::status(session).await?;
    let mut report = Report::of("SecurityStatus", &status.cluster_id, &status);
    let mode = &status.authorization_mode;
    let tone = if mode == "enforce" {
        Tone::Good
    } else {
        Tone::Warn
    };
    let counts = [
        plural(status.users, "user"),
        plural(status.acls, "ACL"),
        plural(status.role_bindings, "role binding"),
        plural(status.tokens, "API token"),
        plural(status.quotas, "quota"),
    ];

    report.headlines.push((
        tone,
        format!("authorization mode {mode}: {}", counts.join(", ")),
    ));

    let mut ports = Table::new(&PORTS);
    let mut clients = Table::new(&CLIENTS);
    for node in &status.nodes {
        let id = node.node_id;
        if !node.reachable {
            let cause = node.error.as_deref().unwrap_or_default();
            report.footers.push((
                Tone::Bad,
                format!("node {id} is unreachable, so its ports and clients are unknown: {cause}"),
            ));
        }

        if node.insecure {
            report
                .footers
                .push((Tone::Warn, format!("node {id} has security.insecure set")));
        }

        for port in &node.ports {
            ports.row(port_row(id, port));
            for client in &port.plaintext_clients {
                clients.row(vec![
                    id.into(),
                    port.name.as_str().into(),
                    client.address.as_str().into(),
                    client.connections.into(),
                ]);
            }

            if let Some(error) = &port.reload_error {
                report.footers.push((
                    Tone::Bad,
                    format!(
                        "node {id}, {}: the new TLS files are refused: {error}",
                        port.name
                    ),
                ));
            }
        }
    }

    report.rows = Rows::Field("nodes");
    report.tables = vec![ports, clients];
    Ok(report)
}

fn port_row(node_id: u64, port: &PortSecurity) -> Vec<Cell> {
    vec![
        node_id.into(),
        port.name.as_str().into(),
        port.address.as_str().into(),
        port.mode.as_str().into(),
        match (port.secured, port.loopback) {
            (true, _) => Cell::toned(Tone::Good, "secured"),
            (false, true) => Cell::toned(Tone::Warn, "loopback"),
            (false, false) => Cell::toned(Tone::Bad, "insecure"),
        },
        port.plaintext_connections.into(),
        Cell::maybe(port.certificate_expires_at_ms.map(clock::rfc3339)),
        Cell::maybe(port.certificate_subject.as_ref()),
    ]
}
