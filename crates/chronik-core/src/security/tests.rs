//! The changes of the security state, and the authorizer against a model that scans every ACL.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_golden::Golden;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde::de::DeserializeOwned;

use super::*;
use crate::wire::{ANY_SIZE, Reader, WireError, encode_value};

/// The value of every byte of a secret.
pub(crate) const SECRET: u8 = 0xa7;
const NAMES: &[&str] = &["*", "a", "ab", "abc", "b", "*a", "é", "éa"];
const PRINCIPALS: &[&str] = &[
    "User:alice",
    "User:bob",
    "User:*",
    "Group:alice",
    "Group:staff",
];
const HOSTS: &[&str] = &["*", "10.0.0.1", "::ffff:10.0.0.1", "::1", "localhost"];
const OPERATIONS: &[Operation] = &[
    Operation::All,
    Operation::Read,
    Operation::Write,
    Operation::Describe,
    Operation::AlterConfigs,
    Operation::DescribeConfigs,
];
const TYPES: &[ResourceType] = &[ResourceType::Topic, ResourceType::Group];

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    Reader::new(bytes).value(ANY_SIZE)
}

/// Everything that the accessors of the state return, apart from the version.
fn visible_state(security: &Security) -> impl PartialEq {
    (
        security.mode(),
        Vec::from_iter(security.users()),
        Vec::from_iter(security.tokens()),
        Vec::from_iter(security.roles()),
        security.acls(),
        security.quotas(),
        security.salt_key(),
    )
}

/// Applies a change, and checks its encoding and that the version follows the state.
fn apply(
    security: &mut Security,
    change: SecurityChange,
) -> Result<SecurityOutcome, SecurityError> {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);

    assert_eq!(decode(&encode_value(&change)).as_ref(), Ok(&change));
    let before = security.clone();
    let outcome = security.apply(NEXT_ID.fetch_add(1, Ordering::Relaxed), change);

    assert_eq!(
        security.version() > before.version(),
        visible_state(security) != visible_state(&before)
    );
    assert_eq!(decode(&encode_value(security)).as_ref(), Ok(&*security));
    outcome
}

fn apply_items(security: &mut Security, change: SecurityChange) -> Vec<Result<(), SecurityError>> {
    match apply(security, change) {
        Ok(SecurityOutcome::Items(results)) => results,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn secret(len: usize) -> SecretBytes {
    vec![SECRET; len].as_slice().into()
}

pub(crate) fn set_user(name: &str) -> UserChange {
    let credential = |mechanism, len| ScramCredential {
        mechanism,
        iterations: 4096,
        salt: secret(16),
        stored_key: secret(len),
        server_key: secret(len),
    };
    UserChange {
        name: name.to_owned(),
        set: vec![
            credential(ScramMechanism::Sha256, 32),
            credential(ScramMechanism::Sha512, 64),
        ],
        delete: Vec::new(),
    }
}

fn alter_users(users: Vec<UserChange>) -> SecurityChange {
    let salt_key = secret(32);
    SecurityChange::AlterUsers { users, salt_key }
}

fn create_token(user: &str) -> SecurityChange {
    SecurityChange::CreateToken(ApiToken {
        name: "ci".into(),
        principal: Principal::user(user),
        hash: secret(32),
        created_at_ms: 1,
        expires_at_ms: Some(100),
    })
}

fn set_role(user: &str, role: Option<Role>) -> SecurityChange {
    let principal = Principal::user(user);
    SecurityChange::SetRole { principal, role }
}

fn enforce(has_super_users: bool, caller: Option<&str>, at_ms: i64) -> SecurityChange {
    SecurityChange::SetMode {
        mode: AuthorizationMode::Enforce,
        has_super_users,
        caller: caller.map(Principal::user),
        at_ms,
    }
}

fn alter_on_cluster(principal: &str, permission: Permission) -> Acl {
    Acl::from_wire(4, CLUSTER_NAME, 3, principal, "*", 7, permission.code()).unwrap()
}

fn quota(
    parts: &[(&str, Option<&str>)],
    key: &str,
    value: Option<f64>,
) -> Result<QuotaChange, SecurityError> {
    QuotaChange::new(QuotaEntity::new(parts.iter().copied())?, [(key, value)])
}

fn requester<'a>(principal: &'a Principal, address: &str) -> Requester<'a> {
    Requester {
        principal,
        groups: &[],
        address: address.parse().unwrap(),
        is_super_user: false,
    }
}

pub(crate) fn one_of_each_change() -> Vec<SecurityChange> {
    let rate = quota(&[("user", None)], "producer_byte_rate", Some(5.0));
    let filter = AclFilter::from_wire(2, Some("a"), 2, Some("User:a"), Some("::1"), 3, 3);
    vec![
        alter_users(vec![set_user("alice")]),
        create_token("alice"),
        set_role("alice", Some(Role::Admin)),
        SecurityChange::CreateAcls(vec![alter_on_cluster("User:bob", Permission::Allow)]),
        SecurityChange::DeleteAcls(vec![filter.unwrap()]),
        SecurityChange::AlterQuotas(vec![rate.unwrap()]),
        enforce(false, Some("alice"), 0),
        SecurityChange::DeleteToken("other".to_owned()),
    ]
}

#[test]
fn only_names_that_begin_like_a_subject_belong_to_certificates() {
    for name in [
        "CN=admin",
        "cn=admin",
        "O=a,CN=b",
        "1.2.840.113549.1.9.1=#1601",
    ] {
        assert!(Principal::user(name).is_certificate_subject(), "{name}");
    }
    for name in ["admin", "CN", "YWxpY2U=", "123=", "a=b", "="] {
        assert!(!Principal::user(name).is_certificate_subject(), "{name}");
    }
}

#[test]
fn every_variant_has_its_golden_bytes() {
    let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "security");
    golden.add_variants(&one_of_each_change(), encode_value);
    golden.add_variants(AuthorizationMode::ALL, encode_value);
    golden.add_variants(Role::ALL, encode_value);
    golden.add_variants(ResourceType::ALL, encode_value);
    golden.add_variants(Operation::ALL, encode_value);
    golden.add_variants(PatternType::ALL, encode_value);
    golden.add_variants(PatternFilter::ALL, encode_value);
    golden.add_variants(Permission::ALL, encode_value);
    golden.add_variants(ScramMechanism::ALL, encode_value);
    golden.add_variants(QuotaKey::ALL, encode_value);

    // Its parts are a named one, a default one and an absent one.
    let entity = QuotaEntity::new([("user", Some("alice")), ("client-id", None)]).unwrap();
    golden.add("QuotaEntity", encode_value(&entity));
    golden.check();
}

#[test]
fn a_cluster_is_founded_with_its_mode_and_a_first_user_who_may_do_everything() {
    let founding = Founding {
        mode: AuthorizationMode::Enforce,
        first_user: Some(set_user("admin")),
        salt_key: secret(32),
    };
    let mut security = Security::default();
    security.found(decode(&encode_value(&founding)).unwrap());

    let admin = Principal::user("admin");
    assert_eq!(security.mode(), AuthorizationMode::Enforce);
    assert_eq!(security.role(&admin), Some(Role::Admin));
    assert_eq!(security.credentials("admin"), set_user("admin").set);
    assert_eq!(security.salt_key(), &secret(32));

    let bits = |principal, resource| {
        security
            .acls()
            .authorized_operations(requester(principal, "::1"), resource)
    };
    let anonymous = Principal::anonymous();
    for (resource, all) in [
        (Resource::new(ResourceType::Topic, "t"), 0b1101_1111_1000),
        (Resource::new(ResourceType::Group, "g"), 0b1101_0100_1000),
        (Resource::CLUSTER, 0b1_1111_1010_0000),
    ] {
        assert_eq!(
            (bits(&admin, resource), bits(&anonymous, resource)),
            (all, 0)
        );
    }
}

#[test]
fn a_late_copy_of_a_proposal_does_not_undo_a_revocation() {
    let mut security = Security::default();
    let id = u64::MAX;
    let grant = set_role("alice", Some(Role::Admin));
    security.apply(id, grant.clone()).unwrap();
    apply(&mut security, set_role("alice", None)).unwrap();

    assert_eq!(
        security.apply(id, grant),
        Err(SecurityError::AlreadyApplied)
    );
    assert_eq!(security.roles().len(), 0);
}

#[test]
fn each_user_has_its_own_result_and_its_tokens_end_with_its_last_credential() {
    let mut security = Security::default();
    let mut weak = set_user("weak");
    weak.set[1].iterations = 4095;
    let mut users = Vec::from(["alice", "bob", "bob", ""].map(set_user));
    users.push(weak);
    assert!(matches!(
        apply_items(&mut security, alter_users(users))[..],
        [
            Ok(()),
            Err(SecurityError::DuplicateUser),
            Err(SecurityError::DuplicateUser),
            Err(SecurityError::UnacceptableCredential(_)),
            Err(SecurityError::UnacceptableCredential(_)),
        ]
    ));
    assert_eq!(security.users().len(), 1);
    assert_eq!(security.salt_key(), &secret(32));

    apply(&mut security, create_token("alice")).unwrap();
    let taken = apply(&mut security, create_token("bob"));
    assert_eq!(taken, Err(SecurityError::TokenExists("ci".into())));
    assert!(security.valid_token(&[SECRET; 32], 100).is_none());
    for (mechanism, is_deleted, has_token) in [
        (ScramMechanism::Sha256, true, true),
        (ScramMechanism::Sha256, false, true),
        (ScramMechanism::Sha512, true, false),
    ] {
        let change = UserChange {
            name: "alice".to_owned(),
            set: Vec::new(),
            delete: vec![mechanism],
        };
        let results = apply_items(&mut security, alter_users(vec![change]));
        assert_eq!(results[0].is_ok(), is_deleted);
        let token = security.valid_token(&[SECRET; 32], 99);
        assert_eq!(token.is_some(), has_token);
    }
    assert_eq!(security.users().len(), 0);
}

#[test]
fn enforcement_needs_an_administrator() {
    let can_enforce = |setup: &[SecurityChange], enforce: SecurityChange| {
        let mut security = Security::default();
        for change in setup {
            apply(&mut security, change.clone()).unwrap();
        }
        let result = apply(&mut security, enforce);
        assert!(matches!(
            result,
            Ok(_) | Err(SecurityError::NoAdministrator)
        ));
        security.mode() == AuthorizationMode::Enforce
    };

    let plain = || enforce(false, None, 50);
    let admin = || set_role("alice", Some(Role::Admin));
    let operator = set_role("alice", Some(Role::Operator));
    let user = || alter_users(vec![set_user("alice")]);
    let acl = |principal, permission| {
        SecurityChange::CreateAcls(vec![alter_on_cluster(principal, permission)])
    };
    assert!(can_enforce(&[], enforce(true, None, 50)));
    assert!(!can_enforce(&[admin()], plain()));
    assert!(can_enforce(&[admin()], enforce(false, Some("alice"), 50)));
    assert!(can_enforce(&[admin(), user()], plain()));
    assert!(!can_enforce(&[operator, user()], plain()));

    let with_token = [admin(), create_token("alice")];
    assert!(can_enforce(&with_token, plain()));
    assert!(!can_enforce(&with_token, enforce(false, None, 100)));
    let allowed = || acl("User:bob", Permission::Allow);
    assert!(can_enforce(&[allowed()], plain()));
    assert!(!can_enforce(
        &[allowed(), acl("User:*", Permission::Deny)],
        plain()
    ));
    assert!(!can_enforce(
        &[acl("Group:bob", Permission::Allow)],
        plain()
    ));
}

#[test]
fn a_new_denial_must_be_able_to_match_a_client() {
    for (principal, is_accepted) in [
        ("User:*", true),
        ("Group:staff", true),
        ("Group:*", false),
        ("user:alice", false),
        ("Role:staff", false),
    ] {
        let denial = Acl {
            permission: Permission::Deny,
            ..alter_on_cluster(principal, Permission::Allow)
        };
        assert_eq!(denial.validate_new().is_ok(), is_accepted, "{principal}");
        assert_eq!(denial.validate(), Ok(()), "{principal}");
    }
}

#[test]
fn invalid_acls_and_quotas_are_refused() {
    let long = "a".repeat(MAX_NAME_BYTES + 1);
    for refused in [
        Acl::from_wire(1, "t", 3, "User:a", "*", 3, 3),
        Acl::from_wire(2, "", 3, "User:a", "*", 3, 3),
        Acl::from_wire(2, &long, 3, "User:a", "*", 3, 3),
        Acl::from_wire(4, "t", 3, "User:a", "*", 3, 3),
        Acl::from_wire(2, "t", 2, "User:a", "*", 3, 3),
        Acl::from_wire(2, "t", 3, "a", "*", 3, 3),
        Acl::from_wire(2, "t", 3, "User:a", "10.0.0.0/8", 3, 2),
        Acl::from_wire(2, "t", 3, "User:a", "*", 1, 3),
        Acl::from_wire(2, "t", 3, "User:a", "*", 3, 1),
    ] {
        assert!(
            matches!(refused, Err(SecurityError::Invalid(_))),
            "{refused:?}"
        );
    }

    assert!(AclFilter::from_wire(0, None, 1, None, None, 1, 1).is_err());
    let user = ("user", Some("a"));
    let ip = ("ip", Some("::1"));
    for refused in [
        quota(&[], "producer_byte_rate", Some(1.0)),
        quota(&[user, user], "producer_byte_rate", Some(1.0)),
        quota(&[user, ip], "producer_byte_rate", Some(1.0)),
        quota(&[("user", Some(""))], "producer_byte_rate", Some(1.0)),
        quota(&[("group", None)], "producer_byte_rate", Some(1.0)),
        quota(&[("ip", Some("a"))], "connection_creation_rate", Some(1.0)),
        quota(&[ip], "producer_byte_rate", Some(1.0)),
        quota(&[ip], "connection_creation_rate", Some(3e9)),
        quota(&[user], "connection_creation_rate", Some(1.0)),
        quota(&[ip], "max_connections", Some(1.0)),
        quota(&[user, ("client-id", None)], "max_partitions", Some(1.0)),
        quota(&[user], "max_partitions", Some(1.5)),
        quota(&[user], "rate", Some(1.0)),
        quota(&[user], "producer_byte_rate", Some(1.5)),
        quota(&[user], "request_percentage", Some(0.0)),
        quota(&[user], "request_percentage", Some(f64::NAN)),
    ] {
        assert!(
            matches!(refused, Err(SecurityError::Invalid(_))),
            "{refused:?}"
        );
    }
}

#[test]
fn the_number_of_acls_and_the_work_of_a_deletion_are_bounded() {
    let acl = |n| Acl::from_wire(2, &format!("t{n}"), 3, "User:a", "*", 3, 3).unwrap();
    let mut security = Security::default();
    let create = SecurityChange::CreateAcls((0..=MAX_ACLS).map(acl).collect());
    let Ok(SecurityOutcome::Items(results)) = security.apply(1, create) else {
        panic!("each ACL has a result")
    };

    assert!(matches!(
        results[MAX_ACLS],
        Err(SecurityError::TooMany { .. })
    ));

    for (id, filters) in [(2, 2), (3, 101)] {
        let delete = SecurityChange::DeleteAcls(vec![AclFilter::default(); filters]);
        assert!(security.apply(id, delete).is_err());
        assert_eq!(security.acls().len(), MAX_ACLS);
    }
}

#[test]
fn quotas_have_kafkas_precedence_and_sharing() {
    let (user, any_user) = (("user", Some("alice")), ("user", None));
    let (client, any_client) = (("client-id", Some("app")), ("client-id", None));
    let order = [
        vec![user, client],
        vec![user, any_client],
        vec![user],
        vec![any_user, client],
        vec![any_user, any_client],
        vec![any_user],
        vec![client],
        vec![any_client],
    ];
    let mut security = Security::default();
    let set = |security: &mut Security, parts: &[(&str, Option<&str>)], key: QuotaKey, value| {
        let change = SecurityChange::AlterQuotas(vec![quota(parts, key.name(), value).unwrap()]);
        assert_eq!(apply_items(security, change), [Ok(())]);
    };
    let key = QuotaKey::ProducerByteRate;
    let alice = Principal::user("alice");
    for (rank, parts) in (1..).zip(&order) {
        set(&mut security, parts, key, Some(f64::from(rank)));
    }
    // A more specific entity without this key does not count.
    set(
        &mut security,
        &order[0],
        QuotaKey::ConsumerByteRate,
        Some(9.0),
    );
    let count = |components: &[(&str, i8, Option<&str>)], is_strict| {
        let filter = QuotaFilter::from_wire(components.iter().copied(), is_strict).unwrap();
        let all = security.quotas().iter();
        all.filter(|(entity, _)| filter.matches(entity)).count()
    };
    assert_eq!([count(&[], false), count(&[], true)], [8, 0]);
    for (component, expected) in [
        (("user", 0, Some("alice")), [3, 1]),
        (("user", 1, None), [3, 1]),
        (("client-id", 2, None), [6, 2]),
    ] {
        let found = [false, true].map(|is_strict| count(&[component], is_strict));
        assert_eq!(found, expected);
    }
    for (rank, parts) in (1..).zip(&order) {
        let has = |entity_type: &str| parts.iter().any(|part| part.0 == entity_type);
        let shared_by = UsageKey {
            key,
            user: has("user").then(|| "alice".into()),
            client_id: has("client-id").then(|| "app".into()),
        };
        let rate = f64::from(rank);
        let found = security.quotas().client_quota(key, &alice, "app");
        assert_eq!(found, Some(ClientQuota { rate, shared_by }));
        set(&mut security, parts, key, None);
    }
    assert_eq!(security.quotas().len(), 1);

    let key = QuotaKey::ConnectionCreationRate;
    set(&mut security, &[("ip", None)], key, Some(1.0));
    set(
        &mut security,
        &[("ip", Some("::ffff:10.0.0.1"))],
        key,
        Some(2.0),
    );
    let rate = |address: &str| security.quotas().connection_rate(address.parse().unwrap());
    assert_eq!([rate("10.0.0.1"), rate("::1")], [Some(2.0), Some(1.0)]);
}

#[test]
fn a_filter_compares_names_according_to_its_pattern_type() {
    let patterns = [("ab", 3), ("ab", 4), ("a", 3), ("a", 4), ("*", 3)];
    let acls = patterns
        .map(|(name, pattern)| Acl::from_wire(2, name, pattern, "User:a", "*", 3, 3).unwrap());
    for (pattern_type, expected) in [
        (PatternFilter::Any, [true, true, false, false, false]),
        (PatternFilter::Match, [true, true, false, true, true]),
        (PatternFilter::Literal, [true, false, false, false, false]),
        (PatternFilter::Prefixed, [false, true, false, false, false]),
    ] {
        let filter = AclFilter::from_wire(1, Some("ab"), pattern_type.code(), None, None, 1, 1);
        let filter = filter.unwrap();
        assert_eq!(acls.each_ref().map(|acl| filter.matches(acl)), expected);
    }
}

fn any_acl() -> impl Strategy<Value = Acl> {
    let resource = (select(TYPES), select(NAMES), 3..=4_i8);
    let entry = (select(PRINCIPALS), select(HOSTS), select(OPERATIONS));
    (resource, entry, prop::bool::weighted(0.75)).prop_map(
        |((kind, name, pattern), (principal, host, operation), allows)| {
            let kind = kind.code();
            let operation = operation.code();
            let permission = 2 + i8::from(allows);
            Acl::from_wire(kind, name, pattern, principal, host, operation, permission).unwrap()
        },
    )
}

/// Returns the filter that has those fields of an ACL whose bit is set.
fn filter_like(acl: &Acl, bits: u8, pattern_type: PatternFilter) -> AclFilter {
    let has = |bit: u8| bits & (1 << bit) != 0;
    AclFilter {
        principal: has(0).then(|| acl.principal.to_string()),
        host: has(1).then(|| acl.host.clone()),
        resource_type: has(2).then_some(acl.resource_type),
        pattern_type,
        name: has(3).then(|| acl.name.to_string()),
        operation: has(4).then_some(acl.operation),
        permission: has(5).then_some(acl.permission),
    }
}

/// The model: whether an ACL applies to a request of alice.
fn applies(acl: &Acl, address: IpAddr, operation: Operation, name: &str) -> bool {
    use Operation::*;

    let implying: &[Operation] = match (acl.permission, operation) {
        (Permission::Allow, Describe) => &[Read, Write, Delete, Alter],
        (Permission::Allow, DescribeConfigs) => &[AlterConfigs],
        _ => &[],
    };
    let has_name = match acl.pattern_type {
        PatternType::Literal => [name, "*"].contains(&&*acl.name),
        PatternType::Prefixed => name.starts_with(&*acl.name),
    };
    let hosts = ["*".to_owned(), address.to_canonical().to_string()];

    has_name
        && acl.resource_type == ResourceType::Topic
        && ["User:alice", "User:*", "Group:staff"].contains(&acl.principal.as_str())
        && hosts.contains(&acl.host.to_string())
        && ([operation, All].contains(&acl.operation) || implying.contains(&acl.operation))
}

fn assert_decides_like_the_model(acls: &Acls, model: &BTreeSet<Acl>, address: &str) {
    assert_eq!(acls.len(), model.len());
    assert_eq!(&acls.iter().cloned().collect::<BTreeSet<_>>(), model);
    let alice = Principal::user("alice");
    let groups = [Principal::group("staff"), Principal::group("bob")];
    let requester = Requester {
        groups: &groups,
        ..requester(&alice, address)
    };

    // No pattern has a `z`, so these names stand for all names.
    let names = NAMES
        .iter()
        .flat_map(|name| [name.to_string(), format!("{name}z")]);
    let names: Vec<String> = names.chain(["z".to_owned()]).collect();
    for operation in OPERATIONS[1..].iter().copied() {
        let mut allows_any = false;
        for name in &names {
            let relevant: Vec<&Acl> = model
                .iter()
                .filter(|acl| applies(acl, requester.address, operation, name))
                .collect();
            let is_denied = relevant
                .iter()
                .any(|acl| acl.permission == Permission::Deny);
            let resource = Resource::new(ResourceType::Topic, name);
            let decision = acls.authorize(requester, operation, resource);
            assert_eq!(decision.is_allowed(), !relevant.is_empty() && !is_denied);
            assert_eq!(matches!(decision, Decision::Denied(_)), is_denied);
            assert!(decision.acl().is_none_or(|acl| relevant.contains(&acl)));
            allows_any |= decision.is_allowed();
        }

        let any = acls.authorize_any(requester, operation, ResourceType::Topic);
        assert_eq!(any.is_allowed(), allows_any, "{operation} {model:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn the_authorizer_decides_like_the_model_while_acls_are_created_and_deleted(
        created in prop::collection::vec(any_acl(), 1..60),
        deletions in prop::collection::vec((any::<Index>(), prop_oneof![Just(63_u8), 0..64_u8], select(PatternFilter::ALL)), 0..6),
        address in select(&["10.0.0.1", "::ffff:10.0.0.1", "::1", "10.0.0.2"][..]),
    ) {
        let mut security = Security::default();
        let results = apply_items(&mut security, SecurityChange::CreateAcls(created.clone()));
        prop_assert!(results.iter().all(Result::is_ok));
        let mut model: BTreeSet<Acl> = created.iter().cloned().collect();
        let (published, published_model) = (security.clone(), model.clone());
        for (index, bits, pattern_type) in deletions {
            let filter = filter_like(index.get(&created), bits, pattern_type);
            let expected: Vec<Acl> = model.extract_if(.., |acl| filter.matches(acl)).collect();
            let outcome = apply(&mut security, SecurityChange::DeleteAcls(vec![filter; 2]));
            let Ok(SecurityOutcome::DeletedAcls(deleted)) = outcome else {
                panic!("{outcome:?}")
            };
            for mut acls in deleted {
                acls.sort();
                prop_assert_eq!(&acls, &expected);
            }
            assert_decides_like_the_model(security.acls(), &model, address);
        }
        assert_decides_like_the_model(published.acls(), &published_model, address);
    }

    #[test]
    fn damaged_changes_and_states_do_not_panic(which: Index, at: Index, byte: u8) {
        let damage = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            *at.get_mut(&mut bytes) = byte;
            bytes
        };
        let mut security = Security::default();
        let changes = one_of_each_change();
        if let Ok(change) = decode(&damage(&encode_value(which.get(&changes)))) {
            let _ = security.apply(0, change);
        }
        for (id, change) in (1..).zip(changes) {
            let _ = security.apply(id, change);
        }
        let state = encode_value(&security);
        prop_assert_eq!(decode(&state), Ok(security));
        let _ = decode::<Security>(&damage(&state));
    }
}
