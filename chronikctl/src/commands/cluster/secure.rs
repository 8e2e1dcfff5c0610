//! What `chronikctl cluster up --secure` adds to a local cluster: credentials for this program and for Kafka clients.

use std::path::{Path, PathBuf};

use chronik_admin::Code;
use chronik_context::Access;
use chronik_local::{LocalError, Security, SecurityLevel};
use chronik_security::Secret;
use chronik_security::certificate::write_private;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::local::LocalCluster;
use super::ownership;
use crate::exit::Failure;
use crate::output::quoted;

const CERTS_DIR: &str = "certs";
const PASSWORD_FILE: &str = "admin.password";
const KCAT_FILE: &str = "kcat.properties";

/// The files with which clients reach a secured local cluster as its administrator.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct SecurityFiles {
    user: String,
    password_file: PathBuf,
    ca: PathBuf,
    /// For the Java client and Kafka's tools.
    java_properties: PathBuf,
    /// For kcat and other programs that use librdkafka.
    kcat_properties: PathBuf,
}

/// Whether to start the cluster secured. One that was secured stays so, and one with data cannot be secured here.
pub(super) fn decide(
    is_wanted: bool,
    known: Option<&LocalCluster>,
    directory: &Path,
) -> Result<bool, Failure> {
    let is_used = |cluster: &LocalCluster| {
        let mut nodes = cluster.nodes.iter();
        nodes.any(|node| node.pid.is_some() || node.data().exists())
    };
    match known {
        Some(known) if known.security.is_some() => Ok(true),
        Some(known) if is_wanted && is_used(known) => {
            let message = format!("cluster {} was created without --secure", known.name);
            let hint = "chronikctl cluster up --secure --name OTHER, or delete its data first with cluster reset";
            Err(Failure::new(Code::AlreadyExists, message).hint(hint))
        }
        Some(_) => Ok(is_wanted),
        // A reset keeps the certificates.
        None => Ok(is_wanted || directory.join(CERTS_DIR).join(KCAT_FILE).exists()),
    }
}

/// Refuses certificates that were not created for a local cluster, because [`open`] would overwrite their CA's key.
pub(super) fn check_certs_directory(directory: &Path) -> Result<(), Failure> {
    let certs = directory.join(CERTS_DIR);
    if certs.join(PASSWORD_FILE).exists() {
        return Ok(());
    }
    ownership::check_empty(&certs)
}

/// Creates the CA and the administrator, unless the cluster's directory has them.
pub(super) fn open(directory: &Path) -> Result<Security, LocalError> {
    Security::open(&directory.join(CERTS_DIR), SecurityLevel::Full)
}

impl SecurityFiles {
    /// Writes the client properties, which contain the password.
    pub(super) fn write(security: &Security, bootstrap: &str) -> Result<SecurityFiles, Failure> {
        let failed =
            |error: &dyn std::error::Error| Failure::new(Code::Internal, error.to_string());
        let write = |name: &str, properties: Secret| {
            let file = security.dir().join(name);
            let text = format!("bootstrap.servers={bootstrap}\n{}", properties.expose());
            write_private(&file, &text.into()).map_err(|error| failed(&error))?;
            Ok::<_, Failure>(file)
        };

        let credentials = security.user(Security::ADMIN, security.password().clone());
        let java = credentials
            .java_properties()
            .map_err(|error| failed(&error))?;
        let kcat = credentials.kafka_properties().into_iter();
        let kcat: String = kcat
            .map(|(name, value)| format!("{name}={}\n", value.expose()))
            .collect();

        Ok(SecurityFiles {
            user: Security::ADMIN.to_owned(),
            password_file: security.password_file(),
            ca: security.ca(),
            java_properties: write("java.properties", java)?,
            kcat_properties: write(KCAT_FILE, kcat.into())?,
        })
    }

    pub(super) fn access(&self) -> Access {
        let text = |file: &PathBuf| file.display().to_string();
        Access {
            tls_ca: Some(text(&self.ca)),
            sasl_user: Some(self.user.clone()),
            password_from: Some(format!("file:{}", text(&self.password_file))),
            ..Access::default()
        }
    }

    /// The lines that `cluster up` prints.
    pub(super) fn describe(&self) -> [String; 3] {
        let word = |file: &Path| quoted(&file.to_string_lossy());
        [
            format!(
                "secured with TLS, SCRAM and ACLs; the password of user {} is in {}",
                self.user,
                word(&self.password_file)
            ),
            format!(
                "for Java and Kafka's tools: --command-config {}",
                word(&self.java_properties)
            ),
            format!("for kcat: -F {}", word(&self.kcat_properties)),
        ]
    }
}
