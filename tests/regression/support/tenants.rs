//! A secured node that several tenants share.

use std::fs;
use std::path::Path;

use chronik_local::{Security, wait};
use chronik_security::credentials::Credentials;
use serde_json::{Value, json};

use crate::support::Broker;
use crate::support::security::{TIMEOUT, admin_client, log_in, secured_broker};
use crate::support::wire::Wire;

pub(crate) const PASSWORD: &str = "correct horse battery";

/// A secured node.
pub(crate) struct Fixture {
    pub(crate) broker: Broker,
    pub(crate) security: Security,
}

impl Fixture {
    pub(crate) fn start(settings: &[(&str, &str)]) -> Fixture {
        let (broker, security) = secured_broker(|mut options| {
            for (key, value) in settings {
                options = options.with(key, value);
            }
            options
        });
        Fixture { broker, security }
    }

    /// Calls the admin API, with a GET if the body is null. Returns the status and the response.
    pub(crate) fn call(
        &self,
        credentials: &Credentials,
        path: &str,
        body: &Value,
    ) -> (u16, String) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        let client = runtime
            .block_on(admin_client(&self.broker, credentials))
            .unwrap();

        let request = if body.is_null() {
            client.http("GET", path, String::new())
        } else {
            client.http("POST", path, body.to_string())
        };
        let (status, response) = runtime.block_on(request).unwrap();
        (status, String::from_utf8_lossy(&response).into_owned())
    }

    pub(crate) fn call_as_admin(&self, path: &str, body: &Value) -> String {
        let (status, response) = self.call(&self.security.admin(), path, body);
        assert_eq!(status, 200, "{path}: {response}");
        response
    }

    /// Creates a user without any right.
    pub(crate) fn add_user(&self, name: &str) -> Credentials {
        let user = json!({"name": name, "password": PASSWORD});
        self.call_as_admin("/v1/security/users/set", &user);
        self.security.user(name, PASSWORD)
    }

    /// Creates a user with all rights on the topics, groups and transactional ids that begin with its name, and logs it in.
    pub(crate) fn add_tenant(&self, name: &str) -> Wire {
        let credentials = self.add_user(name);
        let acls = ["topic", "group", "transactional-id"].map(|resource_type| {
            json!({"principal": format!("User:{name}"), "resource_type": resource_type, "pattern_type": "prefixed",
                "resource_name": name, "operation": "all", "permission": "allow"})
        });
        self.call_as_admin("/v1/security/acls/create", &json!({"acls": acls}));
        self.connect(&credentials)
    }

    pub(crate) fn connect(&self, credentials: &Credentials) -> Wire {
        Wire::from(log_in(self.broker.kafka_address(), credentials).unwrap())
    }

    /// Returns the events in all files of the audit log. They are written in order, so this waits for one more denial.
    pub(crate) fn read_audit_events(&self, dir: &Path) -> Vec<Value> {
        self.call(&self.security.anonymous(), "/the-last-event", &Value::Null);

        wait::until("the last audit event", TIMEOUT, || {
            let access = fs::read_to_string(dir.join("audit.log.access"));
            let lines = access
                .or_else(|_| fs::read_to_string(dir.join("audit.log")))
                .ok()?;
            (lines.contains("/the-last-event") && lines.ends_with('\n')).then_some(())
        })
        .unwrap();

        let mut events = Vec::new();
        for file in fs::read_dir(dir).unwrap() {
            for line in fs::read_to_string(file.unwrap().path()).unwrap().lines() {
                events.push(serde_json::from_str(line).unwrap());
            }
        }
        events
    }
}
