//! A user that is deleted while it is connected to every node: it must lose all access, and the workload none.

use std::thread::sleep;
use std::time::Duration;

use chronik_client::ClientError;
use chronik_local::wait;
use chronik_security::Secret;

use super::{Active, NemesisError, World};
use crate::kafka::{
    CALL_TIMEOUT, Connection, Endpoint, Grant, Sequence, call_any, create_topic, create_user,
    delete_user, error_code, produce,
};

/// The name of the invariant in histories and reports.
pub(crate) const REVOKED_USER_SERVED: &str = "revoked-user-served";
/// The user's records stay out of the workload's topic.
const TOPIC: &str = "chaos-revoked";
/// A change of users is in force on every connected node within this time.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a user, lets it produce, and deletes it through one of the victims.
pub(super) fn revoke_user(world: &mut World, active: &mut Active) -> Result<(), NemesisError> {
    let Some(secrets) = &world.target.secrets else {
        let fault = active.fault;
        let what = "a secured cluster";
        return Err(NemesisError::Needs { fault, what });
    };

    let name = format!("revoked-{:x}", world.rng.next());
    let user = secrets.user(&name, Secret::random())?;
    let running = world.target.nodes.iter().filter(|node| node.is_running());
    let (numbers, nodes): (Vec<u32>, Vec<Endpoint>) = running
        .map(|node| (node.number, node.endpoint.clone()))
        .unzip();
    let victims = active.victims.nodes.iter();
    let victims: Vec<Endpoint> = victims
        .map(|number| world.target.node(*number).endpoint.clone())
        .collect();
    let replicas = i16::try_from(nodes.len().min(3)).expect("at most three");
    let logins: Vec<Endpoint> = nodes.iter().map(|node| user.at(&node.address)).collect();
    let found = world.on_client_host(|_| -> Result<Vec<Option<String>>, String> {
        call_any(&nodes, error_code::TOPIC_ALREADY_EXISTS, |connection| {
            create_topic(connection, TOPIC, 1, replicas, &[], CALL_TIMEOUT)
        })?;
        create_user(&nodes, &user, &[Grant::Topic(TOPIC)])?;
        let connections = wait::until("an acknowledgement", TIMEOUT, || produce_to_all(&logins))
            .map_err(|late| late.to_string())?;
        delete_user(&victims, &name)?;
        sleep(IN_FORCE_WITHIN);
        Ok(logins.iter().zip(connections).map(find_access).collect())
    });

    active.proof = Some(found.map(|access| {
        for (number, text) in numbers.iter().zip(access) {
            if let Some(text) = text {
                world.report_violation(*number, REVOKED_USER_SERVED, text);
            }
        }
        format!("{name} produced, and was deleted while connected to nodes {numbers:?}")
    }));
    Ok(())
}

/// Returns a connection to each node, if all of them respond and one acknowledges a record.
fn produce_to_all(nodes: &[Endpoint]) -> Option<Vec<Connection>> {
    let mut connections = Vec::new();
    let mut is_acked = false;
    for node in nodes {
        let mut connection = node.connect(CALL_TIMEOUT).ok()?;
        is_acked |= produce_record(&mut connection).ok()? == error_code::NONE;
        connections.push(connection);
    }
    is_acked.then_some(connections)
}

/// Describes what the deleted user can still do on a node.
fn find_access((node, mut connection): (&Endpoint, Connection)) -> Option<String> {
    // A slow node may learn of the deletion late; once it refuses the login, it has.
    let refused = wait::until("the refusal of its login", TIMEOUT, || {
        let login = node.connect(CALL_TIMEOUT);
        matches!(login, Err(ClientError::Authentication(_))).then_some(())
    });
    if let Err(late) = refused {
        return Some(late.to_string());
    }

    Some(match produce_record(&mut connection).ok()? {
        error_code::NONE => "a record was acknowledged after its deletion".to_owned(),
        code => format!("its connection stayed open, and responded with error {code}"),
    })
}

fn produce_record(connection: &mut Connection) -> Result<i16, ClientError> {
    let values = [b"revoked".to_vec()];
    let timeouts = (CALL_TIMEOUT, CALL_TIMEOUT);
    let produced = produce(
        connection,
        (TOPIC, 0),
        &values,
        Sequence::NONE,
        -1,
        timeouts,
        -1,
    );
    Ok(produced?.error)
}
