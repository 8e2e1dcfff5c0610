//! Faults of certificates: they are replaced under load, with or without their CA, or they expire.

use std::time::Duration;

use chronik_client::ClientError;
use chronik_local::{LocalError, wait};
use chronik_security::certificate::Validity;

use super::operator::join_proofs;
use super::{Active, NemesisError, Proof, World};
use crate::cluster::admin::{PortCertificate, reload_certificates};
use crate::cluster::{Secrets, valid_for_years};
use crate::kafka::EXPIRED;
use crate::output;

/// The name of the invariant in histories and reports.
pub(crate) const EXPIRED_CERTIFICATE_LOADED: &str = "expired-certificate-loaded";
/// Allows for a node that has just started, or that has to notice new files by itself.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A certificate for this long is there to cause warnings, and need not run out.
const OUTLASTS_RUN: Duration = Duration::from_hours(24);

pub(super) fn rotate(world: &mut World, active: &mut Active) {
    active.proof = Some(match active.with.ca {
        Some(true) => replace_ca(world, &active.victims.nodes),
        _ => replace_certificates(world, &active.victims.nodes),
    });
}

/// Like an operator, it begins each step only when every running node has taken the previous one.
fn replace_ca(world: &mut World, victims: &[u32]) -> Proof {
    let mut running = world.target.nodes.iter().filter(|node| node.is_running());
    if let Some(node) = running.find(|node| !victims.contains(&node.number)) {
        let number = node.number;
        return Err(format!(
            "n{number} is not a target or has another fault, but a new CA needs all nodes"
        ));
    }

    let nodes: Vec<u32> = world.target.nodes.iter().map(|node| node.number).collect();
    change_files(world, |secrets| secrets.trust_both())?;
    load_files(world, &nodes, None)?;
    change_files(world, Secrets::switch_issuer)?;

    let replaced = replace_certificates(world, &nodes)?;
    change_files(world, |secrets| secrets.trust_only_issuer())?;
    load_files(world, &nodes, None)?;
    Ok(format!("{replaced}, and trust only the new CA"))
}

fn replace_certificates(world: &mut World, nodes: &[u32]) -> Proof {
    // A node that is still starting could read the new key with the old certificate, and exit.
    load_files(world, nodes, None)?;
    let validity = valid_for_years(1);
    for number in nodes {
        issue(world, *number, validity)?;
    }
    load_files(world, nodes, Some(validity))?;
    Ok(format!(
        "nodes {nodes:?} have new certificates on all ports"
    ))
}

/// Gives each node a certificate that has expired, or with a `delay` one that will.
pub(super) fn expire(world: &mut World, active: &mut Active) {
    let proofs = active.victims.nodes.iter().map(|number| {
        load_files(world, &[*number], None)?;
        match active.with.delay {
            None => offer_expired(world, *number),
            Some(delay) => install_short_lived(world, *number, delay.0),
        }
    });
    active.proof = Some(join_proofs(proofs.collect()));
}

fn offer_expired(world: &mut World, number: u32) -> Proof {
    let validity = Validity::expired();
    issue(world, number, validity)?;
    let ports = reload(world, number)?;
    let is_refused = |port: &PortCertificate| port.refusal.is_some() && !uses(port, validity);
    let Some(port) = ports.iter().find(|port| !is_refused(port)) else {
        return Ok(format!(
            "n{number} refused an expired certificate on all ports"
        ));
    };

    let text = format!("the listener {} did not refuse it", port.name);
    world.report_violation(number, EXPIRED_CERTIFICATE_LOADED, text.clone());
    Ok(text)
}

fn install_short_lived(world: &mut World, number: u32, lifetime: Duration) -> Proof {
    let validity = Validity::lasting(lifetime);
    issue(world, number, validity)?;
    if !reload(world, number)?
        .iter()
        .all(|port| uses(port, validity))
    {
        return Err(format!(
            "n{number} did not load a certificate for {lifetime:?}; try a longer `delay`"
        ));
    }

    Ok(format!("n{number} loaded a certificate for {lifetime:?}"))
}

/// Gives each node a valid certificate again, without a restart.
pub(super) fn renew(world: &mut World, active: &Active) -> Result<Option<Proof>, NemesisError> {
    let mut proofs = Vec::new();
    for number in active.victims.nodes.iter().copied() {
        let endpoint = world.target.node(number).endpoint.clone();
        let connected = world.on_client_host(|_| endpoint.connect(CONNECT_TIMEOUT));
        let has_run_out =
            matches!(connected, Err(ClientError::Tls(text)) if text.contains(EXPIRED));
        if active
            .with
            .delay
            .is_some_and(|delay| delay.0 < OUTLASTS_RUN)
        {
            proofs.push(if has_run_out {
                Ok(format!("clients refused n{number} when it ran out"))
            } else {
                Err(format!("clients did not refuse n{number}"))
            });
        }

        let validity = valid_for_years(1);
        let issued = issue(world, number, validity);
        if has_run_out {
            // Its admin port is refused too.
            world.target.node(number).hang_up()?;
        }

        let loaded = issued.and_then(|()| load_files(world, &[number], Some(validity)));
        proofs.push(loaded.map(|()| format!("n{number} loaded a valid one")));
    }

    Ok(Some(join_proofs(proofs)))
}

/// Makes those of the nodes that run load their files, which are good; `issued` identifies a new certificate.
fn load_files(world: &mut World, nodes: &[u32], issued: Option<Validity>) -> Result<(), String> {
    for number in nodes.iter().copied() {
        if !world.target.node(number).is_running() {
            continue;
        }
        for port in reload(world, number)? {
            if port.refusal.is_some() || issued.is_some_and(|validity| !uses(&port, validity)) {
                let why = port.refusal.unwrap_or("it kept the old ones".to_owned());
                let text = format!("n{number} did not load good files for {}: {why}", port.name);
                return Err(world.report_liveness_failure(&text));
            }
        }
    }
    Ok(())
}

fn reload(world: &mut World, number: u32) -> Result<Vec<PortCertificate>, String> {
    let admin = world.target.node(number).admin.clone();
    let reloaded = world.on_client_host(|_| {
        wait::until("a reload of its certificates", RELOAD_TIMEOUT, || {
            reload_certificates(&admin, number)
        })
    });
    reloaded.map_err(|late| world.report_liveness_failure(&format!("n{number}: {late}")))
}

fn uses(port: &PortCertificate, validity: Validity) -> bool {
    port.expires_at_s == validity.not_after
}

fn issue(world: &mut World, number: u32, validity: Validity) -> Result<(), String> {
    let ip = world.target.node(number).kafka.ip();
    change_files(world, |secrets| secrets.issue_node(number, ip, validity))
}

fn change_files(
    world: &mut World,
    change: impl FnOnce(&mut Secrets) -> Result<(), LocalError>,
) -> Result<(), String> {
    let secrets = world.target.secrets.as_mut();
    change(secrets.ok_or("the cluster is not secured")?).map_err(|error| output::chain(&error))
}
