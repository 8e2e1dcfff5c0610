//! The Security service of a fake cluster. In the degraded one, node 2 has refused its new TLS files.
//!
//! The caller is the administrator alice. The viewer bob has two ACLs, a quota and the API token `ci`.

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};

use super::admin::{AdminRequest, Outcome, mutate, respond, unknown};
use super::cluster::{FIXED_TIME_MS, FakeCluster, NODES};
use super::environment::CLUSTER;

/// The start of the year 2100.
const EXPIRY_MS: u64 = 4_102_444_800_000;
const ROLES: [(&str, &str); 2] = [("User:alice", "admin"), ("User:bob", "viewer")];
const SUPER_USER: &str = "User:CN=root";

pub(super) fn handle(cluster: &FakeCluster, name: &str, request: &AdminRequest) -> Outcome {
    /// Answers a mutating request with the result of a function of it.
    macro_rules! change {
        ($request:ty, $act:expr) => {{
            let request: $request = request.read();
            let (precondition, mut response) =
                ((request.expect.clone(), request.dry_run), $act(request)?);
            (response.dry_run, response.catalog_version) = (precondition.1, 30);
            mutate(cluster, name, precondition, || respond(response))
        }};
    }
    match name {
        "Security.Status" => respond(status(cluster)),
        "Security.ReloadCertificates" => {
            let request: ReloadCertificatesRequest = request.read();
            let dry_run = request.dry_run;
            let mut nodes = status(cluster).nodes;
            nodes.retain(|node| request.node_id.is_none_or(|id| id == node.node_id));
            mutate(cluster, name, (request.expect, dry_run), || {
                respond(CertificatesReloaded { nodes, dry_run })
            })
        }
        "Security.WhoAmI" => respond(Identity {
            principal: "User:alice".to_owned(),
            mechanism: "password".to_owned(),
            role: role_of("User:alice"),
            address: "127.0.0.1".to_owned(),
            ..Identity::default()
        }),
        "Security.CanI" => respond(decide(request.read())),
        "Security.ListUsers" => respond(UserList {
            users: ["alice", "bob"].into_iter().filter_map(user).collect(),
        }),
        "Security.SetUser" => change!(SetUserRequest, set_user),
        "Security.DeleteUser" => change!(DeleteUserRequest, delete_user),
        "Security.ListTokens" => respond(TokenList {
            tokens: vec![token("ci", "User:bob")],
        }),
        "Security.CreateToken" => change!(CreateTokenRequest, create_token),
        "Security.DeleteToken" => change!(DeleteTokenRequest, delete_token),
        "Security.ListAcls" => respond(AclList {
            acls: matching(&[request.read()]),
            authorization_mode: "enforce".to_owned(),
        }),
        "Security.CreateAcls" => change!(CreateAclsRequest, create_acls),
        "Security.DeleteAcls" => change!(DeleteAclsRequest, delete_acls),
        "Security.ListRoles" => respond(RoleList {
            bindings: ROLES
                .map(|(principal, role)| RoleBinding {
                    principal: principal.to_owned(),
                    role: role.to_owned(),
                })
                .into(),
            super_users: vec![SUPER_USER.to_owned()],
        }),
        "Security.SetRole" => change!(SetRoleRequest, |set: SetRoleRequest| bind(
            set.principal,
            Some(set.role)
        )),
        "Security.DeleteRole" => change!(DeleteRoleRequest, |delete: DeleteRoleRequest| bind(
            delete.principal,
            None
        )),
        "Security.ListQuotas" => respond(QuotaList {
            quotas: vec![quota()],
        }),
        "Security.AlterQuota" => change!(AlterQuotaRequest, alter_quota),
        "Security.SetMode" => change!(SetModeRequest, set_mode),
        other => Err(unknown(other)),
    }
}

fn not_found(what: &str, name: &str) -> AdminError {
    AdminError::new(Code::NotFound, format!("there is no {what} {name:?}"))
}

fn role_of(principal: &str) -> Option<String> {
    let binding = ROLES.iter().find(|(known, _)| *known == principal);
    binding.map(|(_, role)| (*role).to_owned())
}

fn bind(principal: String, role: Option<String>) -> Result<RoleChanged, AdminError> {
    match (role_of(&principal), role) {
        (None, None) => Err(not_found("role of", &principal)),
        (previous_role, role) => Ok(RoleChanged {
            principal,
            previous_role,
            role,
            ..RoleChanged::default()
        }),
    }
}

fn user(name: &str) -> Option<User> {
    Some(User {
        name: name.to_owned(),
        credentials: vec![UserCredential {
            mechanism: "SCRAM-SHA-512".to_owned(),
            iterations: 8192,
        }],
        role: Some(role_of(&format!("User:{name}"))?),
    })
}

fn set_user(request: SetUserRequest) -> Result<UserChanged, AdminError> {
    assert!(
        request.password.is_empty(),
        "only salted passwords are sent"
    );

    let credentials = request
        .salted_passwords
        .into_iter()
        .map(|salted| UserCredential {
            mechanism: salted.mechanism,
            iterations: salted.iterations,
        });

    let before = user(&request.name);
    let after = User {
        name: request.name,
        credentials: credentials.collect(),
        ..before.clone().unwrap_or_default()
    };

    Ok(UserChanged {
        before,
        after: Some(after),
        ..UserChanged::default()
    })
}

fn delete_user(request: DeleteUserRequest) -> Result<UserChanged, AdminError> {
    Ok(UserChanged {
        before: Some(user(&request.name).ok_or_else(|| not_found("user", &request.name))?),
        deleted_tokens: Vec::from_iter((request.name == "bob").then(|| "ci".to_owned())),
        ..UserChanged::default()
    })
}

fn token(name: &str, principal: &str) -> TokenSummary {
    TokenSummary {
        name: name.to_owned(),
        principal: principal.to_owned(),
        created_at_ms: FIXED_TIME_MS.cast_signed(),
        ..TokenSummary::default()
    }
}

fn create_token(request: CreateTokenRequest) -> Result<TokenCreated, AdminError> {
    match request.name.as_str() {
        "ci" => Err(AdminError::new(
            Code::AlreadyExists,
            "API token \"ci\" exists",
        )),
        name => Ok(TokenCreated {
            summary: Some(token(name, &request.principal)),
            token: if request.dry_run { "" } else { "chronik_fake" }.to_owned(),
            ..TokenCreated::default()
        }),
    }
}

fn delete_token(request: DeleteTokenRequest) -> Result<TokenDeleted, AdminError> {
    match request.name.as_str() {
        "ci" => Ok(TokenDeleted {
            name: request.name,
            ..TokenDeleted::default()
        }),
        name => Err(not_found("API token", name)),
    }
}

fn acls() -> [Acl; 2] {
    [("allow", "read"), ("deny", "write")].map(|(permission, operation)| Acl {
        principal: "User:bob".to_owned(),
        host: "*".to_owned(),
        resource_type: "topic".to_owned(),
        pattern_type: "literal".to_owned(),
        resource_name: "orders".to_owned(),
        operation: operation.to_owned(),
        permission: permission.to_owned(),
    })
}

/// Compares only principal, operation and permission.
fn matching(filters: &[AclFilter]) -> Vec<Acl> {
    let matches = |acl: &Acl, filter: &AclFilter| {
        let pairs = [
            (&filter.principal, &acl.principal),
            (&filter.operation, &acl.operation),
            (&filter.permission, &acl.permission),
        ];
        pairs
            .iter()
            .all(|(wanted, value)| wanted.as_ref().is_none_or(|wanted| wanted == *value))
    };
    acls()
        .into_iter()
        .filter(|acl| filters.iter().any(|filter| matches(acl, filter)))
        .collect()
}

fn create_acls(mut request: CreateAclsRequest) -> Result<AclsChanged, AdminError> {
    request.acls.retain(|acl| !acls().contains(acl));
    Ok(AclsChanged {
        acls: request.acls,
        ..AclsChanged::default()
    })
}

fn delete_acls(request: DeleteAclsRequest) -> Result<AclsChanged, AdminError> {
    Ok(AclsChanged {
        acls: matching(&request.filters),
        ..AclsChanged::default()
    })
}

fn decide(request: CanIRequest) -> AccessDecision {
    let principal = request.principal.unwrap_or_else(|| "User:alice".to_owned());
    let acl = acls()
        .into_iter()
        .find(|acl| acl.principal == principal && acl.operation == request.operation);
    let (allowed, reason) = match &acl {
        Some(acl) if acl.permission == "allow" => (true, "allowed-by-acl"),
        Some(_) => (false, "denied-by-acl"),
        None => (false, "no-acl"),
    };

    AccessDecision {
        principal,
        host: request.host.unwrap_or_else(|| "127.0.0.1".to_owned()),
        allowed,
        reason: reason.to_owned(),
        acl,
        authorization_mode: "enforce".to_owned(),
    }
}

fn quota() -> Quota {
    Quota {
        entity: vec![QuotaEntityPart {
            entity_type: "user".to_owned(),
            name: Some("bob".to_owned()),
        }],
        values: [("producer_byte_rate".to_owned(), 10_485_760.0)].into(),
    }
}

fn alter_quota(request: AlterQuotaRequest) -> Result<QuotaChanged, AdminError> {
    let previous = Some(quota()).filter(|quota| quota.entity == request.entity);
    let previous_values = previous.unwrap_or_default().values;
    let mut values = previous_values.clone();
    values.retain(|key, _| !request.remove.contains(key));
    values.extend(request.set);

    Ok(QuotaChanged {
        entity: request.entity,
        previous_values,
        values,
        ..QuotaChanged::default()
    })
}

fn set_mode(request: SetModeRequest) -> Result<ModeChanged, AdminError> {
    Ok(ModeChanged {
        previous_mode: "enforce".to_owned(),
        mode: request.mode,
        ..ModeChanged::default()
    })
}

fn status(cluster: &FakeCluster) -> SecurityStatus {
    SecurityStatus {
        cluster_id: CLUSTER.to_owned(),
        queried_node: 1,
        authorization_mode: "enforce".to_owned(),
        users: 2,
        tokens: 1,
        acls: 2,
        role_bindings: 2,
        quotas: 1,
        nodes: NODES.map(|id| node(cluster, id)).into(),
    }
}

fn node(cluster: &FakeCluster, node_id: u64) -> NodeSecurity {
    let reachable = cluster.is_reachable(node_id);
    let is_refused = cluster.is_degraded() && node_id == 2;
    let port = |(kind, name, mode, number): (&str, &str, &str, u16)| PortSecurity {
        kind: kind.to_owned(),
        name: name.to_owned(),
        address: format!("0.0.0.0:{number}"),
        mode: mode.to_owned(),
        secured: true,
        certificate_subject: Some(format!("CN=node-{node_id}.default.chronik")),
        certificate_expires_at_ms: Some(EXPIRY_MS),
        reload_error: is_refused
            .then(|| "node-2.key: the key does not belong to the certificate".to_owned()),
        ..PortSecurity::default()
    };

    let ports = [
        ("kafka", "default", "sasl_ssl", 9092),
        ("peer", "peer", "require", 9192),
        ("admin", "admin", "require", 9292),
    ];

    NodeSecurity {
        node_id,
        reachable,
        error: (!reachable).then(|| "it is not connected".to_owned()),
        super_users: Vec::from_iter(reachable.then(|| SUPER_USER.to_owned())),
        ports: ports.into_iter().filter(|_| reachable).map(port).collect(),
        ..NodeSecurity::default()
    }
}
