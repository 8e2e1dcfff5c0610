//! Deny by default: every Kafka API that a node advertises, at its oldest and newest version, against each kind of caller.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use chronik_client::{Connection, text};
use chronik_local::{KafkaOptions, Node, Security, SecurityLevel, wait};
use chronik_security::scram::{Hash, SaltedPassword};
use kafka_protocol::messages::*;

use crate::support::api_cases::{
    self as cases, ALL, Case, LISTING, NEW_TOPIC, Right, Target, message,
};
use crate::support::security::{TIMEOUT, log_in, secured_broker};
use crate::support::wire::Wire;
use crate::support::{Broker, chaos_server, test_dir};

const PASSWORD: &str = "matrix-password";
const AUTHORIZATION_FAILED: [i16; 4] = [29, 30, 31, 53];
/// Failed logins are delayed, so the requests are spread over threads.
const THREADS: usize = 8;

/// The cases whose error codes differ from Apache Kafka's once the request is allowed, with the reason.
const DIFFERENT_IF_ALLOWED: &[(ApiKey, &str, &str)] = &[
    (
        ApiKey::Metadata,
        NEW_TOPIC,
        "the response waits for the new topic",
    ),
    (
        ApiKey::TxnOffsetCommit,
        "",
        "the error depends on whether a transaction coordinator exists yet",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Caller {
    NoLogin,
    WrongLogin,
    NoRights,
    /// Has the other rights that the request needs.
    Lacks(Right),
    /// Is allowed everything, and denied this right.
    Denied(Right),
    /// Has no rights, and names resources that do not exist.
    Guesses,
    Exact,
}

/// One request of the matrix.
struct Cell<'a> {
    case: &'a Case,
    target: Target,
    caller: Caller,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    Closed,
    /// `is_listed` is false if a listing leaves out the resource.
    Response {
        errors: BTreeSet<i16>,
        is_listed: bool,
    },
}

/// By API, variant, version and caller.
type Outcomes = BTreeMap<(String, &'static str, i16, Caller), Outcome>;

#[test]
fn every_api_is_denied_by_default() {
    let (broker, security) = start();
    let cases = cases::all();
    let (_, violations) = run(&broker, &security, &cases, &plan(&broker, &cases));
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    broker.finish();
}

#[test]
#[ignore = "full: starts Apache Kafka"]
fn the_error_codes_are_those_of_apache_kafka() {
    let (broker, security) = start();
    let cases = cases::all();
    let cells = plan(&broker, &cases);
    let (ours, _) = run(&broker, &security, &cases, &cells);
    broker.finish();

    let dir = test_dir();
    let security = Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
    let options = KafkaOptions::new(dir.path()).secured(&security);
    let options = options
        .with("group.initial.rebalance.delay.ms", "0")
        // The records have old timestamps.
        .with("log.retention.ms", "-1")
        .with("offsets.topic.num.partitions", "1");
    let (theirs, _) = run(&options.start().unwrap(), &security, &cases, &cells);
    let differences: Vec<String> = ours
        .iter()
        .filter(|((api, variant, _, caller), _)| {
            let mut known = DIFFERENT_IF_ALLOWED.iter();
            *caller != Caller::Exact
                || !known.any(|known| format!("{:?}", known.0) == *api && known.1 == *variant)
        })
        // Kafka also allows it with ClusterAction, for its brokers.
        .filter(|((api, _, _, caller), _)| {
            api != "WriteTxnMarkers" || !matches!(caller, Caller::Denied(_))
        })
        .filter(|(key, outcome)| theirs[*key] != **outcome)
        .map(|(key, outcome)| format!("{key:?}: Chronik {outcome:?}, Kafka {:?}", theirs[key]))
        .collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    println!("{} requests compared", ours.len());
}

#[test]
#[ignore = "full: compiles the server with fault injection"]
fn a_skipped_check_is_caught() {
    let (mut broker, security) = start();
    broker.stop().unwrap();
    broker.set_program(
        chaos_server(),
        &[("CHRONIK_CHAOS_MUTANT", "authorization-skipped")],
    );
    Node::start(&mut broker).unwrap();

    let cases = cases::all();
    let (_, violations) = run(&broker, &security, &cases, &plan(&broker, &cases));
    let has = |text: &str| violations.iter().any(|violation| violation.contains(text));
    assert!(
        has("DeleteRecords") && has("changed the cluster"),
        "{violations:#?}"
    );
}

fn start() -> (Broker, Security) {
    secured_broker(|options| options.with("limits.failed_logins_per_address", "0"))
}

/// Derives the cells from the node's own table of APIs, so that an API without a case fails the test.
fn plan<'a>(broker: &Broker, cases: &'a [Case]) -> Vec<Cell<'a>> {
    let mut cells = Vec::new();
    for api in Wire::connect(broker)
        .call(0, &ApiVersionsRequest::default())
        .api_keys
    {
        let of_api = || {
            cases
                .iter()
                .enumerate()
                .filter(|(_, case)| case.api as i16 == api.api_key)
        };

        assert!(
            of_api().count() > 0,
            "add a case for API {} to support/api_cases.rs",
            api.api_key
        );

        for (number, case) in of_api() {
            let mut callers = vec![Caller::NoLogin, Caller::WrongLogin, Caller::Exact];
            if !case.rights.is_empty() {
                callers.extend([Caller::NoRights, Caller::Guesses]);
            }

            for right in case.rights {
                callers.push(Caller::Denied(*right));
                callers.extend((case.rights.len() > 1).then_some(Caller::Lacks(*right)));
            }

            for version in BTreeSet::from([api.min_version.max(case.since), api.max_version]) {
                let target = Target {
                    name: format!("case-{number}-v{version}-of-matrix"),
                    topic_id: uuid::Uuid::nil(),
                    version,
                };
                cells.extend(callers.iter().map(|&caller| Cell {
                    case,
                    target: target.clone(),
                    caller,
                }));
            }
        }
    }

    cells
}

/// Sends the requests that must be refused, checks that they changed nothing, and then sends the others.
fn run(
    node: &Node,
    security: &Security,
    cases: &[Case],
    cells: &[Cell<'_>],
) -> (Outcomes, Vec<String>) {
    let connect = || log_in(node.kafka_address(), &security.admin()).unwrap();
    let topic_ids = prepare(&mut Wire::from(connect()), cells);
    let send_all = |cells: Vec<&Cell<'_>>| -> Outcomes {
        thread::scope(|scope| {
            let chunks = cells.chunks(cells.len().div_ceil(THREADS));
            let send = |cell: &&Cell<'_>| (cell.key(), cell.send(node, security, &topic_ids));
            let threads: Vec<_> = chunks
                .map(|chunk| scope.spawn(move || <[_]>::iter(chunk).map(send).collect::<Vec<_>>()))
                .collect();
            threads
                .into_iter()
                .flat_map(|thread| thread.join().unwrap())
                .collect()
        })
    };

    let (allowed, refused) = cells.iter().partition(|cell| cell.caller == Caller::Exact);
    let before = read_state(&mut connect(), cases, cells);
    let mut outcomes = send_all(refused);
    let mut violations = Vec::new();
    if read_state(&mut connect(), cases, cells) != before {
        violations.push("the refused requests changed the cluster".to_owned());
    }

    outcomes.extend(send_all(allowed));
    let wrong = cells.iter().filter(|cell| !cell.is_right(&outcomes));
    violations.extend(wrong.map(|cell| format!("{:?}: {:?}", cell.key(), outcomes[&cell.key()])));
    (outcomes, violations)
}

/// Creates a topic with a record, a group with an offset and a transactional id for each target, and a user for each cell.
fn prepare(admin: &mut Wire, cells: &[Cell<'_>]) -> BTreeMap<String, uuid::Uuid> {
    let mut topic_ids = BTreeMap::new();
    let targets = || existing_targets(cells);
    let topics = targets()
        .flat_map(|target| cases::create_topic(target).topics)
        .collect();
    for topic in admin
        .call(7, &message!(CreateTopicsRequest, topics: topics))
        .topics
    {
        assert_eq!(topic.error_code, 0, "{topic:?}");
        topic_ids.insert(topic.name.to_string(), topic.topic_id);
    }

    // Apache Kafka applies changes, and starts leaders and coordinators, after it has responded.
    let until = |condition, is_true: &mut dyn FnMut() -> bool| {
        wait::until(condition, TIMEOUT, || is_true().then_some(())).unwrap();
    };
    until("a coordinator", &mut || {
        admin
            .call(0, &message!(FindCoordinatorRequest, key: text("g")))
            .error_code
            == 0
    });
    until("a producer id", &mut || {
        admin
            .call(0, &message!(InitProducerIdRequest, transactional_id: None))
            .error_code
            == 0
    });
    until("a transaction coordinator", &mut || {
        let request = message!(FindCoordinatorRequest, key: text("t"), key_type: 1);
        admin.call(1, &request).error_code == 0
    });

    for target in targets() {
        until("a transactional id", &mut || {
            admin.call(0, &cases::init_transactional(target)).error_code == 0
        });
        until("a record", &mut || {
            admin.call(9, &cases::produce(target)).responses[0].partition_responses[0].error_code
                == 0
        });
        until("an offset", &mut || {
            admin.call(8, &cases::commit(target, 0)).topics[0].partitions[0].error_code == 0
        });
    }

    let salted = SaltedPassword::new(Hash::Sha256, &PASSWORD.into(), 4096).unwrap();
    let users: BTreeSet<String> = cells.iter().map(Cell::user).collect();
    let users = users
        .iter()
        .map(|user| cases::scram_user(user, &salted.salt, &salted.bytes));
    let created = admin.call(
        0,
        &message!(AlterUserScramCredentialsRequest, upsertions: users.collect()),
    );
    assert!(
        created.results.iter().all(|user| user.error_code == 0),
        "{created:?}"
    );

    let acls: Vec<_> = cells.iter().flat_map(Cell::acls).collect();
    let count = acls.len();
    admin.call(3, &message!(CreateAclsRequest, creations: acls));
    until("the ACLs", &mut || {
        let resources = admin.call(3, &cases::all_acls()).resources;
        let acls = resources.iter().flat_map(|resource| &resource.acls);
        acls.filter(|acl| acl.principal.starts_with("User:case-"))
            .count()
            == count
    });
    topic_ids
}

fn existing_targets<'a>(cells: &'a [Cell<'_>]) -> impl Iterator<Item = &'a Target> {
    let cells = cells
        .iter()
        .filter(|cell| cell.caller == Caller::Exact && cell.case.variant != NEW_TOPIC);
    cells.map(|cell| &cell.target)
}

/// Everything that the administrator can read, as sorted lines.
fn read_state(admin: &mut Connection, cases: &[Case], cells: &[Cell<'_>]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut read = |api, variant, version, target: &Target| {
        let case = cases
            .iter()
            .find(|case| (case.api, case.variant) == (api, variant))
            .unwrap();
        let response = (case.call)(
            admin,
            &Target {
                version,
                ..target.clone()
            },
        )
        .unwrap();
        lines.extend(response.lines().map(str::to_owned));
    };

    for target in existing_targets(cells) {
        read(ApiKey::Fetch, "", 12, target);
        read(ApiKey::DescribeConfigs, "", 1, target);
        read(ApiKey::OffsetFetch, "", 7, target);
    }

    let any = &cells[0].target;
    read(ApiKey::Metadata, LISTING, 12, any);
    read(ApiKey::ListGroups, LISTING, 4, any);
    read(ApiKey::ListTransactions, LISTING, 0, any);
    read(ApiKey::DescribeAcls, "", 3, any);
    read(ApiKey::DescribeUserScramCredentials, "", 0, any);
    read(ApiKey::DescribeClientQuotas, "", 1, any);
    lines.sort();
    lines
}

impl Cell<'_> {
    fn key(&self) -> (String, &'static str, i16, Caller) {
        (
            format!("{:?}", self.case.api),
            self.case.variant,
            self.target.version,
            self.caller,
        )
    }

    fn user(&self) -> String {
        let name = &self.target.name;
        match self.caller {
            Caller::Exact => format!("{name}-exact"),
            Caller::Lacks((resource, operation)) => format!("{name}-lacks-{resource}-{operation}"),
            Caller::Denied((resource, operation)) => {
                format!("{name}-denied-{resource}-{operation}")
            }
            _ => "no-rights".to_owned(),
        }
    }

    fn acls(&self) -> Vec<create_acls_request::AclCreation> {
        let acl = |right, allows| cases::acl(&self.user(), right, &self.target.name, allows);
        let needed = self.case.rights.iter().copied();
        match self.caller {
            Caller::Exact => needed.map(|right| acl(right, true)).collect(),
            Caller::Lacks(lacked) => needed
                .filter(|right| *right != lacked)
                .map(|right| acl(right, true))
                .collect(),
            Caller::Denied(denied) => {
                // A right on another resource could stand in for the denied one, as Create on the cluster does.
                let resources: BTreeSet<i8> = needed.map(|(resource, _)| resource).collect();
                let allowed = resources
                    .into_iter()
                    .map(|resource| acl((resource, ALL), true));
                allowed.chain([acl(denied, false)]).collect()
            }
            _ => Vec::new(),
        }
    }

    fn send(
        &self,
        node: &Node,
        security: &Security,
        topic_ids: &BTreeMap<String, uuid::Uuid>,
    ) -> Outcome {
        let credentials = match self.caller {
            Caller::NoLogin | Caller::WrongLogin => security.anonymous(),
            _ => security.user(&self.user(), PASSWORD),
        };
        let mut connection = log_in(node.kafka_address(), &credentials).unwrap();
        if self.caller == Caller::WrongLogin {
            fail_login(&mut connection);
        }

        let mut target = self.target.clone();
        if self.caller == Caller::Guesses {
            target.name += "-missing";
        }

        target.topic_id = topic_ids
            .get(&target.name)
            .copied()
            .unwrap_or(uuid::Uuid::from_u128(77));
        let Some(response) = (self.case.call)(&mut connection, &target) else {
            return Outcome::Closed;
        };

        Outcome::Response {
            errors: cases::error_codes(&response),
            is_listed: self.case.variant != LISTING || response.contains(&target.name),
        }
    }

    fn is_right(&self, outcomes: &Outcomes) -> bool {
        let outcome = &outcomes[&self.key()];
        let is_refusal = match outcome {
            Outcome::Closed => None,
            Outcome::Response { errors, is_listed } => Some(
                !is_listed
                    || AUTHORIZATION_FAILED
                        .iter()
                        .any(|code| errors.contains(code)),
            ),
        };

        match (self.caller, self.case.api) {
            (Caller::NoLogin, ApiKey::ApiVersions | ApiKey::SaslHandshake) => {
                is_refusal == Some(false)
            }
            // They belong to a login, whose order security::sasl tests.
            (Caller::NoLogin | Caller::Exact, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) => {
                true
            }
            (Caller::NoLogin | Caller::WrongLogin, _) => *outcome == Outcome::Closed,
            (Caller::Exact, _) => is_refusal == Some(false),
            // A topic id cannot be guessed, and Kafka too reports an unknown one as such.
            (Caller::Guesses, ApiKey::Produce | ApiKey::Fetch | ApiKey::DeleteTopics)
                if is_refusal == Some(false) =>
            {
                matches!(outcome, Outcome::Response { errors, .. } if errors.iter().eq(&[100]))
            }
            (Caller::Guesses, _) => {
                let (api, variant, version, _) = self.key();
                *outcome == outcomes[&(api, variant, version, Caller::NoRights)]
            }
            _ => is_refusal == Some(true),
        }
    }
}

/// Runs a SCRAM exchange for the administrator with a wrong proof.
fn fail_login(connection: &mut Connection) {
    let handshake = message!(SaslHandshakeRequest, mechanism: text("SCRAM-SHA-256"));
    assert_eq!(
        connection.call(1, &handshake, TIMEOUT).unwrap().error_code,
        0
    );

    let mut exchange = |message: String| {
        let request = message!(SaslAuthenticateRequest, auth_bytes: message.into());
        connection.call(1, &request, TIMEOUT).unwrap()
    };
    let challenge = exchange("n,,n=admin,r=nonce".to_owned()).auth_bytes;
    let nonce = str::from_utf8(&challenge)
        .unwrap()
        .split(',')
        .next()
        .unwrap();
    assert_eq!(
        exchange(format!("c=biws,{nonce},p={}=", "A".repeat(43))).error_code,
        58
    );
}
