//! One request to the admin port with its caller: the role that it needs, and what the audit log says about it.

use std::any::Any;
use std::fmt::Display;
use std::sync::Arc;

use chronik_admin::v1::{
    BackupListRequest, BackupShowRequest, BackupVerifyRequest, ConfigAlterRequest,
};
use chronik_admin::{AdminError, Code, Form, Impact, Method};
use chronik_core::catalog::topic_config::{self, ConfigKey};
use chronik_core::security::Role;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use serde::Serialize;
use serde_json::Value;

use super::errors::audit_full;
use super::local_security::LocalSecurity;
use crate::audit::{Change, Event, Outcome};
use crate::auth::Identity;

/// What a request acts on: the start of its path, the field with the name, and the type. The first row that fits counts.
const RESOURCES: [(&str, &str, &str); 13] = [
    ("/v1/security/users/", "name", "user"),
    ("/v1/security/tokens/", "name", "token"),
    ("/v1/security/roles/", "principal", "role"),
    ("/v1/groups/", "group", "group"),
    ("/v1/transactions/", "transactional_id", "transactional-id"),
    ("/v1/topics/", "name", "topic"),
    ("/v1/configs/", "topic", "topic"),
    ("/v1/storage/", "topic", "topic"),
    ("/", "group", "partition"),
    ("/", "operation_id", "operation"),
    ("/", "backup_id", "backup"),
    ("/", "snapshot_id", "snapshot"),
    ("/", "node_id", "node"),
];

/// Who sent a request.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) identity: Identity,
    pub(super) role: Option<Role>,
    /// Of the API token that it logged in with.
    pub(super) token_hash: Option<[u8; 32]>,
}

#[derive(Clone)]
pub(super) struct Call {
    security: Arc<LocalSecurity>,
    caller: Caller,
    /// None for other routes, and for paths that do not exist.
    method: Option<&'static Method>,
    /// Like `Topics.Delete`, or else the path.
    action: String,
    request_id: String,
}

impl Call {
    pub(super) fn new(
        security: Arc<LocalSecurity>,
        caller: Caller,
        method: Option<&'static Method>,
        path: &str,
        request_id: &str,
    ) -> Call {
        Call {
            security,
            caller,
            method,
            action: method.map_or_else(
                || path.to_owned(),
                |method| format!("{}.{}", method.service, method.rpc),
            ),
            request_id: request_id.to_owned(),
        }
    }

    pub(super) fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Prefers the id in a request's body, which `chronikctl` also writes to its journal.
    pub(super) fn request_id<'a>(&'a self, in_body: &'a str) -> &'a str {
        if in_body.is_empty() {
            &self.request_id
        } else {
            in_body
        }
    }

    /// Checks the role that the table of methods names. Whatever is not in it needs a viewer.
    pub(super) fn authorize(&self) -> Result<(), AdminError> {
        let what = if self.method.is_some() {
            &self.action
        } else {
            "this route"
        };
        self.minimum_role()
            .map_or(Ok(()), |role| self.require(role, what, ""))
    }

    pub(super) fn require(&self, role: Role, what: &str, resource: &str) -> Result<(), AdminError> {
        if self.caller.role >= Some(role) {
            return Ok(());
        }
        let principal = self.caller.identity.principal();
        let actual = self.caller.role.map_or("no", Role::name);
        let message = format!("{what} requires the {role} role, and {principal} has {actual} role");
        let error = AdminError::new(Code::PermissionDenied, message).hint(
            "use other credentials, or ask an administrator for the role: chronikctl role --help",
        );
        Err(self.deny(resource, error))
    }

    /// Counts and audits a refusal.
    pub(super) fn deny(&self, resource: &str, error: AdminError) -> AdminError {
        self.security.metrics().auth.denials.increment();
        let event = self.event(&self.action, resource, "").detail(&error);
        self.security.auth().audit().record(event, Outcome::Denied);
        error
    }

    pub(super) fn event(&self, action: &str, resource: impl Display, id_in_body: &str) -> Event {
        let event = self.caller.identity.event(action, resource);
        let event = event.request_id(self.request_id(id_in_body));

        // A download is a snapshot, which has the credentials of all users.
        match self.method {
            Some(method) if method.service == "Security" || method.form == Form::Bytes => {
                event.concerning_security()
            }
            _ => event,
        }
    }

    /// Runs between parsing a request and serving it. A change or a download gets its place in the audit log here, or is
    /// refused.
    pub(super) fn begin(
        &self,
        request: &(impl Serialize + Any),
    ) -> Result<Option<Change>, AdminError> {
        // The node reads an address with its own credentials, which may reach other clusters and local files.
        if find_backup_address(request).is_some_and(|address| !address.is_empty()) {
            self.require(Role::Admin, "reading the backups at an address", "")?;
        }

        let Some(method) = self
            .method
            .filter(|method| method.impact != Impact::Read || method.form == Form::Bytes)
        else {
            return Ok(None);
        };

        let fields = serde_json::to_value(request).unwrap_or_default();
        let resource = find_resource(method, &fields);
        if let Some(key) = find_most_restricted_config(request) {
            self.require(key.role, &format!("changing {}", key.name), &resource)?;
        }

        if fields["dry_run"] == true {
            return Ok(None);
        }

        if method.impact != Impact::Read {
            self.security.admit_change(&self.caller.identity)?;
        }
        let id_in_body = fields["request_id"].as_str().unwrap_or_default();
        let event = self.event(&self.action, resource, id_in_body);
        let event = event.detail(describe_arguments(method, fields));
        let change = self.security.auth().audit().begin_change(event);
        change.map(Some).map_err(audit_full)
    }

    /// Ends a stream with an error as soon as the caller could no longer open it.
    pub(super) fn supervise<T: Send + 'static>(
        &self,
        items: BoxStream<'static, Result<T, AdminError>>,
    ) -> BoxStream<'static, Result<T, AdminError>> {
        let Caller {
            identity,
            token_hash,
            ..
        } = &self.caller;

        // Only a plaintext connection gets this far without a login.
        if identity.is_anonymous() {
            return items;
        }
        let Some(role) = self.minimum_role() else {
            return items;
        };

        let call = self.clone();
        let lost = self
            .security
            .auth()
            .access_lost(identity, role, *token_hash);
        let lost = lost.map(move |()| {
            let message =
                "the caller has lost its role, or its credentials were deleted or have expired";
            call.deny(
                "",
                AdminError::new(Code::PermissionDenied, message).hint("chronikctl whoami"),
            )
        });

        let next = |(mut items, mut lost): (
            BoxStream<'static, Result<T, AdminError>>,
            BoxFuture<'static, AdminError>,
        )| async move {
            let item = tokio::select! {
                biased;
                error = &mut lost => return Err(error),
                item = items.next() => item.transpose()?,
            };
            Ok(item.map(|item| (item, (items, lost))))
        };
        stream::try_unfold((items, lost.boxed()), next).boxed()
    }

    fn minimum_role(&self) -> Option<Role> {
        let Some(method) = self.method else {
            return Some(Role::Viewer);
        };
        method.role.map(|role| match role {
            chronik_admin::Role::Viewer => Role::Viewer,
            chronik_admin::Role::Operator => Role::Operator,
            chronik_admin::Role::Admin => Role::Admin,
        })
    }
}

/// Records the result of what [`Call::begin`] admitted.
pub(super) fn finish<T>(
    change: Option<Change>,
    result: Result<T, AdminError>,
) -> Result<T, AdminError> {
    if let Some(change) = change {
        change.finish(result.as_ref().map(drop));
    }
    result
}

/// Of the topic configs that a request changes, returns one that needs the highest role. The service rejects unknown keys.
fn find_most_restricted_config(request: &dyn Any) -> Option<&'static ConfigKey> {
    let request: &ConfigAlterRequest = request.downcast_ref()?;
    request
        .set
        .keys()
        .chain(&request.reset)
        .filter_map(|name| topic_config::definition(name).ok())
        .max_by_key(|key| key.role)
}

fn find_backup_address(request: &dyn Any) -> Option<&String> {
    if let Some(list) = request.downcast_ref::<BackupListRequest>() {
        return Some(&list.address);
    }
    if let Some(show) = request.downcast_ref::<BackupShowRequest>() {
        return Some(&show.address);
    }
    Some(&request.downcast_ref::<BackupVerifyRequest>()?.address)
}

fn find_resource(method: &Method, fields: &Value) -> String {
    let mut rows = RESOURCES
        .iter()
        .filter(|(path, _, _)| method.path.starts_with(path));
    let resource = rows.find_map(|(_, field, kind)| match &fields[*field] {
        Value::String(name) if !name.is_empty() => Some(format!("{kind}:{name}")),
        Value::Number(id) => Some(format!("{kind}:{id}")),
        _ => None,
    });
    resource.unwrap_or_else(|| "cluster".to_owned())
}

/// The fields that say what is changed, as JSON.
fn describe_arguments(method: &Method, fields: Value) -> String {
    let (Value::Object(mut fields), false) = (fields, method.takes_secret) else {
        return String::new();
    };
    fields.retain(|name, value| {
        !value.is_null() && !matches!(name.as_str(), "expect" | "dry_run" | "request_id")
    });
    Value::Object(fields).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_is_described_by_its_resource_and_never_by_its_password() {
        for (path, fields, resource) in [
            ("topics/delete", json!({"name": "orders"}), "topic:orders"),
            (
                "topics/trim",
                json!({"group": "orders/0"}),
                "partition:orders/0",
            ),
            (
                "groups/seek",
                json!({"group": "billing", "topic": "orders"}),
                "group:billing",
            ),
            (
                "snapshots/create",
                json!({"group": "", "node_id": 2}),
                "node:2",
            ),
            (
                "snapshots/create",
                json!({"group": "", "node_id": null}),
                "cluster",
            ),
            (
                "security/users/set",
                json!({"name": "alice", "password": "hunter2"}),
                "user:alice",
            ),
        ] {
            let method = Method::at(&format!("/v1/{path}")).unwrap();
            assert_eq!(find_resource(method, &fields), resource);
            assert!(!describe_arguments(method, fields).contains("hunter2"));
        }
    }
}
