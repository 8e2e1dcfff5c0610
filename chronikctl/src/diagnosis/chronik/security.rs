//! Findings about exposed ports, the authorization mode and certificates.

use chronik_admin::FindingCode;
use chronik_admin::v1::PortSecurity;

use crate::clock;
use crate::cluster::admin::evidence::Evidence;
use crate::diagnosis::{Finding, MAX_EXAMPLES};
use crate::output::plural;

const EXPIRY_WARNING_MS: u64 = 30 * 24 * 60 * 60 * 1000;
const STATUS: &str = "chronikctl security status";

pub(super) fn check_security(of: &Evidence) -> Vec<Finding> {
    // The time of collection, so that a bundle gives the same findings later.
    let now_ms = clock::parse_rfc3339(&of.taken_at).unwrap_or_default();
    let expiry_within = |port: &PortSecurity, from_ms: u64, until_ms: u64| {
        let at_ms = port
            .certificate_expires_at_ms
            .filter(|at_ms| (from_ms..until_ms).contains(at_ms))?;
        Some(format!("valid until {}", clock::rfc3339(at_ms)))
    };

    let exposed = report_ports(
        of,
        FindingCode::InsecurePort,
        "open to other hosts without TLS or authentication",
        |port| {
            if !port.secured && !port.loopback {
                Some(format!("{} is {}", port.address, port.mode))
            } else {
                None
            }
        },
    );

    let expired = report_ports(
        of,
        FindingCode::CertificateExpired,
        "with an expired certificate",
        |port| expiry_within(port, 0, now_ms),
    );

    let expiring = report_ports(
        of,
        FindingCode::CertificateExpiring,
        "with a certificate that expires within 30 days",
        |port| expiry_within(port, now_ms, now_ms + EXPIRY_WARNING_MS),
    );

    let refused = report_ports(
        of,
        FindingCode::ReloadFailed,
        "with refused TLS files, on which a restart would fail",
        |port| port.reload_error.clone(),
    );

    let causes = [
        exposed.map(|cause| cause.next(STATUS)),
        expired.map(|cause| cause.next(STATUS)),
        expiring.map(|cause| cause.next(STATUS)),
        refused.map(|cause| cause.next("chronikctl cert reload")),
        check_authorization_mode(of),
    ];
    causes.into_iter().flatten().collect()
}

/// One finding for all ports of which `describe` has something to say.
fn report_ports(
    of: &Evidence,
    code: FindingCode,
    problem: &str,
    describe: impl Fn(&PortSecurity) -> Option<String>,
) -> Option<Finding> {
    let mut lines = Vec::new();
    for node in &of.security.nodes {
        for port in &node.ports {
            lines.extend(
                describe(port).map(|text| format!("node {}, {}: {text}", node.node_id, port.name)),
            );
        }
    }

    let message = format!("{} {problem}", plural(lines.len() as u64, "port"));
    if lines.is_empty() {
        None
    } else {
        Some(Finding::new(code, message).with(lines.into_iter().take(MAX_EXAMPLES)))
    }
}

/// ACLs are of use only where a Kafka listener authenticates its clients.
fn check_authorization_mode(of: &Evidence) -> Option<Finding> {
    // The mode is chosen when the cluster is formed.
    if of.view.cluster_id.is_empty() {
        return None;
    }

    let mode = &of.security.authorization_mode;
    let mut ports = of.security.nodes.iter().flat_map(|node| &node.ports);
    if mode != "enforce" && ports.any(|port| port.kind == "kafka" && port.secured) {
        let message = format!(
            "the authorization mode is {mode}: every Kafka client that logs in may do everything"
        );
        Some(
            Finding::new(FindingCode::AclsNotEnforced, message)
                .next("chronikctl security mode enforce --dry-run"),
        )
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use chronik_admin::v1::NodeSecurity;

    use super::*;

    /// The codes for one Kafka listener, at 2026-01-01.
    fn codes(mode: &str, change: impl FnOnce(&mut PortSecurity)) -> Vec<String> {
        let mut port = PortSecurity {
            kind: "kafka".to_owned(),
            secured: true,
            ..PortSecurity::default()
        };
        change(&mut port);

        let mut evidence = Evidence {
            taken_at: "2026-01-01T00:00:00Z".to_owned(),
            ..Evidence::default()
        };
        evidence.view.cluster_id = "formed".to_owned();
        evidence.security.authorization_mode = mode.to_owned();
        evidence.security.nodes.push(NodeSecurity {
            ports: vec![port],
            ..NodeSecurity::default()
        });
        check_security(&evidence)
            .into_iter()
            .map(|cause| cause.code)
            .collect()
    }

    #[test]
    fn a_plain_loopback_cluster_is_no_finding_but_an_exposed_or_unenforced_one_is() {
        assert!(codes("off", |port| (port.secured, port.loopback) = (false, true)).is_empty());
        assert_eq!(codes("off", |port| port.secured = false), ["INSECURE_PORT"]);
        assert_eq!(codes("audit", |_| {}), ["ACLS_NOT_ENFORCED"]);
    }

    #[test]
    fn certificates_are_judged_at_the_time_of_collection() {
        let expiring = |time| {
            codes("enforce", |port| {
                port.certificate_expires_at_ms = clock::parse_rfc3339(time)
            })
        };
        assert_eq!(expiring("2025-12-31T00:00:00Z"), ["CERTIFICATE_EXPIRED"]);
        assert_eq!(expiring("2026-01-30T00:00:00Z"), ["CERTIFICATE_EXPIRING"]);
        assert!(expiring("2026-02-01T00:00:00Z").is_empty());
        assert_eq!(
            codes("enforce", |port| port.reload_error = Some(String::new())),
            ["RELOAD_FAILED"]
        );
    }
}
