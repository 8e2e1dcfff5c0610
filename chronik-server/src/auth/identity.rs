//! A client as the node knows it: its principal, how it proved that, and where it connected.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

use chronik_core::pool::Tenant;
use chronik_core::security::{Operation, Principal, Requester, Resource};
use chronik_security::Mechanism;

use crate::audit::{Event, NO_MECHANISM};

/// Only [`super::Auth`] makes one that is not anonymous. A clone does not allocate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    principal: Principal,
    groups: Arc<[Principal]>,
    method: Method,
    listener: Arc<str>,
    address: IpAddr,
    expires_at_ms: Option<i64>,
    is_super_user: bool,
}

/// How a client authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    None,
    Certificate,
    Sasl(Mechanism),
    /// A password on the admin port.
    Basic,
    /// A JWT on the admin port.
    Jwt,
    ApiToken,
}

impl Identity {
    /// `User:ANONYMOUS`, on a Kafka listener or the admin port.
    pub fn anonymous(listener: Arc<str>, address: IpAddr) -> Identity {
        Identity {
            principal: Principal::anonymous(),
            groups: Arc::default(),
            method: Method::None,
            listener,
            address: address.to_canonical(),
            expires_at_ms: None,
            is_super_user: false,
        }
    }

    /// The identity of the same connection after a login.
    pub(super) fn authenticated(
        &self,
        principal: Principal,
        method: Method,
        expires_at_ms: Option<i64>,
        is_super_user: bool,
    ) -> Identity {
        Identity {
            principal,
            groups: Arc::default(),
            method,
            listener: self.listener.clone(),
            address: self.address,
            expires_at_ms,
            is_super_user,
        }
    }

    pub(super) fn with_super_user(mut self, is_super_user: bool) -> Identity {
        self.is_super_user = is_super_user;
        self
    }

    pub(super) fn with_groups(mut self, names: &[String]) -> Identity {
        self.groups = names.iter().map(|name| Principal::group(name)).collect();
        self
    }

    pub fn principal(&self) -> &Principal {
        &self.principal
    }

    /// The groups that its JWT names.
    pub fn groups(&self) -> &[Principal] {
        &self.groups
    }

    pub fn method(&self) -> Method {
        self.method
    }

    pub fn listener(&self) -> &Arc<str> {
        &self.listener
    }

    pub fn address(&self) -> IpAddr {
        self.address
    }

    /// When its token expires, in milliseconds since the Unix epoch.
    pub fn expires_at_ms(&self) -> Option<i64> {
        self.expires_at_ms
    }

    pub fn is_super_user(&self) -> bool {
        self.is_super_user
    }

    pub fn is_anonymous(&self) -> bool {
        self.method == Method::None
    }

    /// The account that this client's entries in shared pools are charged to.
    pub fn tenant(&self, client_id: &str) -> Tenant {
        if self.is_anonymous() {
            Tenant::anonymous(client_id, self.address)
        } else {
            Tenant::named(self.principal.as_str())
        }
    }

    pub fn requester(&self) -> Requester<'_> {
        Requester {
            principal: &self.principal,
            groups: &self.groups,
            address: self.address,
            is_super_user: self.is_super_user,
        }
    }

    /// An audit event of this client, like `event("DeleteTopics", "topic:orders")`.
    pub fn event(&self, action: impl Display, resource: impl Display) -> Event {
        let event = Event::new(action, resource).by(&self.principal, self.method.name());
        event.via(&self.listener, self.address)
    }

    pub(super) fn event_on(&self, operation: Operation, resource: Resource<'_>) -> Event {
        self.event(
            operation,
            format_args!("{}:{}", resource.resource_type, resource.name),
        )
    }
}

impl Method {
    pub fn name(self) -> &'static str {
        match self {
            Method::None => NO_MECHANISM,
            Method::Certificate => "certificate",
            Method::Sasl(mechanism) => mechanism.name(),
            Method::Basic => "basic",
            Method::Jwt => "jwt",
            Method::ApiToken => "api-token",
        }
    }

    /// Whether the user is one of the catalog.
    pub(super) fn uses_password(self) -> bool {
        use Mechanism::{Plain, ScramSha256, ScramSha512};
        matches!(
            self,
            Method::Basic | Method::Sasl(Plain | ScramSha256 | ScramSha512)
        )
    }
}
