//! The `Security` service: users, API tokens, ACLs, role bindings, quotas, the authorization mode and certificates.

mod convert;

use std::collections::{BTreeMap, BTreeSet};

use chronik_admin::v1::*;
use chronik_admin::{AdminError, Code};
use chronik_core::ids::NodeId;
use chronik_core::security::{
    self, ApiToken, Decision, Principal, QuotaChange, QuotaEntity, QuotaKey, Requester, Resource,
    Role, SecurityError, UserChange,
};
use chronik_security::api_token;

use crate::admin::call::Call;
use crate::admin::errors::{
    PROPOSE_TIMEOUT, audit_full, catalog_error, catching_up, check_cluster, overloaded,
    propose_error,
};
use crate::admin::fanout::{FORWARD_TIMEOUT, Fanout, Responses};
use crate::admin::local_security::LocalSecurity;
use crate::audit::Change;
use crate::broker::{Broker, SecurityChangeError, SecurityChanges};
use crate::clock;
use convert::{invalid, parse};

pub(in crate::admin) struct SecurityService<'a> {
    fanout: &'a Fanout,
    broker: &'a Broker,
    local: &'a LocalSecurity,
    call: &'a Call,
}

impl<'a> SecurityService<'a> {
    pub(super) fn new(
        fanout: &'a Fanout,
        broker: &'a Broker,
        local: &'a LocalSecurity,
        call: &'a Call,
    ) -> Self {
        SecurityService {
            fanout,
            broker,
            local,
            call,
        }
    }

    pub(in crate::admin) async fn who_am_i(
        &self,
        _: WhoAmIRequest,
    ) -> Result<Identity, AdminError> {
        let caller = self.call.caller();
        Ok(Identity {
            principal: caller.identity.principal().to_string(),
            mechanism: caller.identity.method().name().to_owned(),
            role: caller.role.map(|role| role.to_string()),
            super_user: caller.identity.is_super_user(),
            address: caller.identity.address().to_string(),
            expires_at_ms: caller.identity.expires_at_ms(),
            groups: caller
                .identity
                .groups()
                .iter()
                .map(Principal::to_string)
                .collect(),
        })
    }

    pub(in crate::admin) async fn can_i(
        &self,
        request: CanIRequest,
    ) -> Result<AccessDecision, AdminError> {
        let caller = &self.call.caller().identity;
        let other = request.principal.as_deref();
        let other = other.filter(|other| *other != caller.principal().as_str());
        if other.is_some() {
            self.call
                .require(Role::Admin, "asking about another principal", "")?;
        }

        let principal = other.map_or_else(|| Ok(caller.principal().clone()), parse::<Principal>)?;
        let address = request
            .host
            .as_deref()
            .map_or(Ok(caller.address()), parse)?;
        let requester = Requester {
            principal: &principal,
            // Only its own token says which groups another user is in.
            groups: if other.is_none() {
                caller.groups()
            } else {
                &[]
            },
            address: address.to_canonical(),
            is_super_user: self.local.auth().is_super_user(principal.as_str()),
        };
        let operation = parse(&request.operation)?;
        let resource_type = parse(&request.resource_type)?;
        let name = convert::resource_name(resource_type, &request.resource_name);
        if operation == security::Operation::All || name.is_empty() {
            return Err(invalid(
                "name one operation other than all, and one resource",
            ));
        }

        let state = self.state()?;
        let decision =
            state
                .acls()
                .authorize(requester, operation, Resource::new(resource_type, name));
        let reason = match decision {
            Decision::SuperUser => "super-user",
            Decision::Allowed(_) => "allowed-by-acl",
            Decision::Denied(_) => "denied-by-acl",
            Decision::NoMatch => "no-acl",
        };

        Ok(AccessDecision {
            principal: principal.to_string(),
            host: requester.address.to_string(),
            allowed: decision.is_allowed(),
            reason: reason.to_owned(),
            acl: decision.acl().map(convert::acl_to_proto),
            authorization_mode: state.mode().to_string(),
        })
    }

    /// Unlike the lists it does not need a catalog that has caught up: an expired certificate may be why there is none.
    pub(in crate::admin) async fn status(
        &self,
        _: SecurityStatusRequest,
    ) -> Result<SecurityStatus, AdminError> {
        let others = self
            .fanout
            .broadcast(NodeSecurityRequest::default())
            .await?;
        let view = self.broker.view();
        let state = &view.catalog.security;

        Ok(SecurityStatus {
            cluster_id: view.catalog.cluster_id.to_string(),
            queried_node: self.fanout.local_id().0,
            authorization_mode: state.mode().to_string(),
            users: state.users().len() as u64,
            tokens: state.tokens().len() as u64,
            acls: state.acls().len() as u64,
            role_bindings: state.roles().len() as u64,
            quotas: state.quotas().len() as u64,
            nodes: merge_nodes(Some(self.local.status()), others),
        })
    }

    pub(in crate::admin) async fn reload_certificates(
        &self,
        request: ReloadCertificatesRequest,
    ) -> Result<CertificatesReloaded, AdminError> {
        check_cluster(&self.broker.view().catalog, request.expect.as_ref())?;
        self.fanout.remote_target(request.node_id)?;
        let is_target = |node: NodeId| request.node_id.is_none_or(|wanted| wanted == node.0);
        let caller = &self.call.caller().identity;
        let local_id = self.fanout.local_id();
        let reload_for = if request.dry_run {
            None
        } else {
            Some(ForwardedCaller {
                principal: caller.principal().to_string(),
                mechanism: caller.method().name().to_owned(),
                address: caller.address().to_string(),
                request_id: self.call.request_id(&request.request_id).to_owned(),
                node_id: local_id.0,
            })
        };

        let others = self
            .fanout
            .broadcast_to(
                NodeSecurityRequest { reload_for },
                FORWARD_TIMEOUT,
                is_target,
            )
            .await?;

        // This node comes last: its new files may make it close the connections to the others.
        let local = match (is_target(local_id), request.dry_run) {
            (false, _) => None,
            (true, true) => Some(self.local.status()),
            (true, false) => Some(self.local.reload().await),
        };
        Ok(CertificatesReloaded {
            nodes: merge_nodes(local, others),
            dry_run: request.dry_run,
        })
    }

    pub(in crate::admin) async fn list_users(
        &self,
        _: UserListRequest,
    ) -> Result<UserList, AdminError> {
        let state = self.state()?;
        let users = state.users();
        let users = users.filter_map(|(name, all)| convert::user_to_proto(&state, name, all));
        Ok(UserList {
            users: users.collect(),
        })
    }

    pub(in crate::admin) async fn set_user(
        &self,
        request: SetUserRequest,
    ) -> Result<UserChanged, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let name = request.name.clone();
        let dry_run = request.dry_run;
        let derived = tokio::task::spawn_blocking(|| convert::derive_credentials(request)).await;
        let set = derived.map_err(|_| overloaded())??;
        let state = self.state()?;
        let before = state.credentials(&name);
        let changed = UserChanged {
            before: convert::user_to_proto(&state, &name, before),
            after: convert::user_to_proto(&state, &name, &set),
            dry_run,
            ..UserChanged::default()
        };

        // A credential that stayed would keep the previous password valid.
        let delete = before.iter().map(|old| old.mechanism);
        let delete = delete.filter(|old| set.iter().all(|new| new.mechanism != *old));
        let delete = delete.collect();
        all_items(
            changes
                .alter_users(vec![Ok(UserChange { name, set, delete })])
                .await,
        )?;
        Ok(UserChanged {
            catalog_version: self.catalog_version(),
            ..changed
        })
    }

    pub(in crate::admin) async fn delete_user(
        &self,
        request: DeleteUserRequest,
    ) -> Result<UserChanged, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let state = self.state()?;
        let name = request.name;
        let credentials = state.credentials(&name);
        let before = convert::user_to_proto(&state, &name, credentials).ok_or_else(|| {
            AdminError::new(Code::NotFound, format!("there is no user {name:?}"))
                .hint("chronikctl user list")
        })?;
        let principal = Principal::user(&name);
        let tokens = state.tokens().filter(|token| token.principal == principal);
        let deleted_tokens: BTreeSet<String> = tokens.map(|token| token.name.to_string()).collect();
        let change = UserChange {
            name,
            set: Vec::new(),
            delete: credentials.iter().map(|old| old.mechanism).collect(),
        };
        all_items(changes.alter_users(vec![Ok(change)]).await)?;

        Ok(UserChanged {
            before: Some(before),
            after: None,
            deleted_tokens: deleted_tokens.into_iter().collect(),
            dry_run: request.dry_run,
            catalog_version: self.catalog_version(),
        })
    }

    pub(in crate::admin) async fn list_tokens(
        &self,
        _: TokenListRequest,
    ) -> Result<TokenList, AdminError> {
        let mut tokens: Vec<_> = self
            .state()?
            .tokens()
            .map(convert::token_to_proto)
            .collect();
        tokens.sort_unstable_by(|first, second| first.name.cmp(&second.name));
        Ok(TokenList { tokens })
    }

    pub(in crate::admin) async fn create_token(
        &self,
        request: CreateTokenRequest,
    ) -> Result<TokenCreated, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let secret = api_token::generate();
        let now_ms = clock::wall_ms();
        let token = ApiToken {
            name: request.name.into(),
            principal: parse(&request.principal)?,
            hash: api_token::hash(&secret).as_slice().into(),
            created_at_ms: now_ms,
            expires_at_ms: request
                .lifetime_ms
                .map(|ms| now_ms.saturating_add_unsigned(ms)),
        };
        let summary = convert::token_to_proto(&token);
        changes.create_token(token).await.map_err(change_error)?;

        Ok(TokenCreated {
            summary: Some(summary),
            token: if request.dry_run { "" } else { secret.expose() }.to_owned(),
            dry_run: request.dry_run,
            catalog_version: self.catalog_version(),
        })
    }

    pub(in crate::admin) async fn delete_token(
        &self,
        request: DeleteTokenRequest,
    ) -> Result<TokenDeleted, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        changes
            .delete_token(request.name.clone())
            .await
            .map_err(change_error)?;
        Ok(TokenDeleted {
            name: request.name,
            dry_run: request.dry_run,
            catalog_version: self.catalog_version(),
        })
    }

    pub(in crate::admin) async fn list_acls(
        &self,
        filter: AclFilter,
    ) -> Result<AclList, AdminError> {
        let filter = convert::parse_filter(filter)?;
        let state = self.state()?;
        Ok(AclList {
            acls: state
                .acls()
                .matching(&filter)
                .map(convert::acl_to_proto)
                .collect(),
            authorization_mode: state.mode().to_string(),
        })
    }

    pub(in crate::admin) async fn create_acls(
        &self,
        request: CreateAclsRequest,
    ) -> Result<AclsChanged, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let acls = request.acls.iter().map(convert::parse_acl);
        let acls = acls.collect::<Result<BTreeSet<_>, _>>()?;
        if acls.is_empty() {
            return Err(invalid("the request contains no ACL"));
        }

        let state = self.state()?;
        let new = acls.iter().filter(|acl| !state.acls().contains(acl));
        let new: Vec<security::Acl> = new.cloned().collect();
        let audited = self.reserve_audit(request.dry_run)?;

        // This node's catalog may be stale, so those that seem to exist are proposed too.
        all_items(
            changes
                .create_acls(acls.into_iter().map(Ok).collect())
                .await,
        )?;
        Ok(self.report_acls("create-acl", &new, audited, &request.request_id))
    }

    pub(in crate::admin) async fn delete_acls(
        &self,
        request: DeleteAclsRequest,
    ) -> Result<AclsChanged, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let filters = request.filters.into_iter().map(convert::parse_filter);
        let filters = filters.collect::<Result<Vec<_>, _>>()?;
        if filters.is_empty() {
            return Err(invalid("the request contains no filter"));
        }

        let audited = self.reserve_audit(request.dry_run)?;
        let matches = all_items(
            changes
                .delete_acls(filters.into_iter().map(Ok).collect())
                .await,
        )?;
        let deleted: BTreeSet<security::Acl> = matches.into_iter().flatten().collect();
        let deleted = Vec::from_iter(deleted);
        Ok(self.report_acls("delete-acl", &deleted, audited, &request.request_id))
    }

    /// A place for lines that only the result of a change reveals; none for a dry run.
    fn reserve_audit(&self, dry_run: bool) -> Result<Option<Change>, AdminError> {
        if dry_run {
            return Ok(None);
        }

        let change = self.local.auth().audit().begin_changes(Vec::new());
        change.map(Some).map_err(audit_full)
    }

    /// Audits each ACL, since the line of the request has room for only a few, and knows only the filters of a deletion.
    fn report_acls(
        &self,
        action: &str,
        acls: &[security::Acl],
        audited: Option<Change>,
        request_id: &str,
    ) -> AclsChanged {
        let dry_run = audited.is_none();
        if let Some(mut change) = audited {
            for acl in acls {
                let resource = format!("{}:{}", acl.resource_type, acl.name);
                change.add_succeeded(self.call.event(action, resource, request_id).detail(acl));
            }
        }

        AclsChanged {
            acls: acls.iter().map(convert::acl_to_proto).collect(),
            dry_run,
            catalog_version: self.catalog_version(),
        }
    }

    pub(in crate::admin) async fn list_roles(
        &self,
        _: RoleListRequest,
    ) -> Result<RoleList, AdminError> {
        let state = self.state()?;
        let bindings = state.roles().map(|(principal, role)| RoleBinding {
            principal: principal.to_string(),
            role: role.to_string(),
        });

        // The anonymous user has no role, even as a super user.
        let mut super_users = self.local.super_users().to_vec();
        super_users.retain(|user| user != Principal::anonymous().as_str());
        Ok(RoleList {
            bindings: bindings.collect(),
            super_users,
        })
    }

    pub(in crate::admin) async fn set_role(
        &self,
        request: SetRoleRequest,
    ) -> Result<RoleChanged, AdminError> {
        let role = Some(parse(&request.role)?);
        self.bind_role(&request.principal, role, request.expect, request.dry_run)
            .await
    }

    pub(in crate::admin) async fn delete_role(
        &self,
        request: DeleteRoleRequest,
    ) -> Result<RoleChanged, AdminError> {
        self.bind_role(&request.principal, None, request.expect, request.dry_run)
            .await
    }

    async fn bind_role(
        &self,
        principal: &str,
        role: Option<Role>,
        expect: Option<Expect>,
        dry_run: bool,
    ) -> Result<RoleChanged, AdminError> {
        let changes = self.changes(expect.as_ref(), dry_run)?;
        let principal: Principal = parse(principal)?;
        let previous = self.state()?.role(&principal);
        changes
            .set_role(principal.clone(), role)
            .await
            .map_err(change_error)?;

        Ok(RoleChanged {
            principal: principal.to_string(),
            previous_role: previous.map(|role| role.to_string()),
            role: role.map(|role| role.to_string()),
            dry_run,
            catalog_version: self.catalog_version(),
        })
    }

    pub(in crate::admin) async fn list_quotas(
        &self,
        _: QuotaListRequest,
    ) -> Result<QuotaList, AdminError> {
        let state = self.state()?;
        let quotas = state.quotas().iter().map(|(entity, values)| Quota {
            entity: convert::entity_to_proto(entity),
            values: convert::values_to_proto(values),
        });
        Ok(QuotaList {
            quotas: quotas.collect(),
        })
    }

    pub(in crate::admin) async fn alter_quota(
        &self,
        request: AlterQuotaRequest,
    ) -> Result<QuotaChanged, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let parts = request.entity.iter();
        let parts = parts.map(|part| (part.entity_type.as_str(), part.name.as_deref()));
        let entity = QuotaEntity::new(parts).map_err(invalid)?;
        let set = request.set.iter().map(|(key, value)| (key, Some(*value)));
        let edits = set.chain(request.remove.iter().map(|key| (key, None)));
        let edits = edits.map(|(key, value)| Ok((parse::<QuotaKey>(key)?.name(), value)));
        let edits = edits.collect::<Result<Vec<_>, AdminError>>()?;
        if edits.is_empty() {
            return Err(invalid("the request contains no changes"));
        }

        let change = QuotaChange::new(entity.clone(), edits.clone()).map_err(invalid)?;
        let state = self.state()?;
        let previous = state.quotas().iter().find(|(other, _)| **other == entity);
        let previous = previous.map(|(_, values)| convert::values_to_proto(values));
        let previous_values: BTreeMap<String, f64> = previous.unwrap_or_default();
        all_items(changes.alter_quotas(vec![Ok(change)]).await)?;

        let mut values = previous_values.clone();
        for (key, value) in edits {
            match value {
                Some(value) => values.insert(key.to_owned(), value),
                None => values.remove(key),
            };
        }

        Ok(QuotaChanged {
            entity: convert::entity_to_proto(&entity),
            previous_values,
            values,
            dry_run: request.dry_run,
            catalog_version: self.catalog_version(),
        })
    }

    pub(in crate::admin) async fn set_mode(
        &self,
        request: SetModeRequest,
    ) -> Result<ModeChanged, AdminError> {
        let changes = self.changes(request.expect.as_ref(), request.dry_run)?;
        let mode = parse(&request.mode)?;
        let previous = self.state()?.mode();
        let caller = &self.call.caller().identity;
        let caller = if caller.is_anonymous() {
            None
        } else {
            Some(caller.principal().clone())
        };
        changes
            .set_mode(mode, self.local.auth().has_super_users(), caller)
            .await
            .map_err(change_error)?;

        Ok(ModeChanged {
            previous_mode: previous.to_string(),
            mode: mode.to_string(),
            dry_run: request.dry_run,
            catalog_version: self.catalog_version(),
        })
    }

    /// Until the catalog has caught up, it may lack users or show the wrong mode.
    fn state(&self) -> Result<security::Security, AdminError> {
        let view = self.broker.view();
        if !view.is_caught_up {
            return Err(catching_up());
        }
        Ok(view.catalog.security.clone())
    }

    fn changes(
        &self,
        expect: Option<&Expect>,
        dry_run: bool,
    ) -> Result<SecurityChanges<'_>, AdminError> {
        check_cluster(&self.broker.view().catalog, expect)?;
        Ok(self.broker.security(PROPOSE_TIMEOUT).dry_run(dry_run))
    }

    fn catalog_version(&self) -> u64 {
        self.broker.view().catalog.version
    }
}

fn merge_nodes(local: Option<NodeSecurity>, others: Responses<NodeSecurity>) -> Vec<NodeSecurity> {
    let others = others.into_iter().map(|(node, response)| {
        response.result.unwrap_or_else(|error| NodeSecurity {
            node_id: node.0,
            error: Some(error),
            ..NodeSecurity::default()
        })
    });
    let mut nodes: Vec<NodeSecurity> = others.chain(local).collect();
    nodes.sort_unstable_by_key(|node| node.node_id);
    nodes
}

fn change_error(error: SecurityChangeError) -> AdminError {
    match error {
        SecurityChangeError::Catalog(error) => catalog_error(error),
        SecurityChangeError::Propose(error) => propose_error(error),
    }
}

/// Returns the first error, of the request or of one of its items.
fn all_items<T>(
    results: Result<Vec<Result<T, SecurityError>>, SecurityChangeError>,
) -> Result<Vec<T>, AdminError> {
    let items: Result<_, SecurityError> = results.map_err(change_error)?.into_iter().collect();
    items.map_err(|error| catalog_error(error.into()))
}
