//! The CA, the certificates and the administrator of a secured local cluster, as files in one directory.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use chronik_security::Secret;
use chronik_security::certificate::{Authority, Validity, write_private};
use chronik_security::credentials::{Credentials, Sasl};
use chronik_security::tls::{TlsFiles, node_name};

use crate::error::LocalError;

/// Long enough that a local cluster gets no warning about its certificates.
const VALID_DAYS: u32 = 3650;

/// How much of a cluster is secured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityLevel {
    /// TLS on all ports; Kafka clients do not log in and may do everything.
    Tls,
    /// Also SCRAM for Kafka clients, and ACLs that deny by default.
    Full,
}

/// What secures a local cluster of Chronik or Apache Kafka.
///
/// The directory has `ca.crt` and `ca.key`, `node-ID.crt` and `.key`, `client-USER.crt` and `.key`, `admin.password`
/// and `bootstrap-user`.
#[derive(Clone, Debug)]
pub struct Security {
    dir: PathBuf,
    level: SecurityLevel,
    password: Secret,
}

impl Security {
    /// The administrator. `User:admin` (SCRAM) and `User:CN=admin` (certificate) are super users.
    pub const ADMIN: &str = "admin";

    /// Uses the files in `dir`. The first call creates the directory, a CA, and the administrator's certificate and
    /// random password.
    pub fn open(dir: &Path, level: SecurityLevel) -> Result<Self, LocalError> {
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
            // The nodes have other working directories.
            dir.canonicalize()
        };
        let dir = create().map_err(LocalError::file("create", dir))?;
        let mut security = Self {
            dir,
            level,
            password: Secret::random(),
        };
        let file = security.password_file();
        if file.exists() {
            security.password = Secret::read(&file).map_err(LocalError::file("use", file))?;
            return Ok(security);
        }

        let (_, ca) = Authority::create(Validity::days(VALID_DAYS))?;
        ca.write(&security.ca(), &security.ca_key())?;
        security.issue_client(Self::ADMIN, Validity::days(VALID_DAYS))?;
        let line = [Self::ADMIN, ":", security.password.expose(), "\n"].concat();
        write_private(&security.bootstrap_user_file(), &line.into())?;

        // Last, because it marks the directory as complete.
        write_private(&file, &security.password)?;
        Ok(security)
    }

    pub fn level(&self) -> SecurityLevel {
        self.level
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The CAs that nodes and clients trust.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.crt")
    }

    /// The key of the one CA in [`Self::ca`] that issues certificates.
    pub fn ca_key(&self) -> PathBuf {
        self.dir.join("ca.key")
    }

    pub fn authority(&self) -> Result<Authority, LocalError> {
        Ok(Authority::load(&self.ca(), &self.ca_key())?)
    }

    /// The administrator's password.
    pub fn password(&self) -> &Secret {
        &self.password
    }

    pub fn password_file(&self) -> PathBuf {
        self.dir.join("admin.password")
    }

    /// The administrator's certificate and, at the level [`SecurityLevel::Full`], the SCRAM login.
    pub fn admin(&self) -> Credentials {
        let sasl = if self.level == SecurityLevel::Full {
            Some(Sasl::scram(Self::ADMIN, self.password.clone()))
        } else {
            None
        };
        Credentials {
            tls: Some(self.client_files(Self::ADMIN)),
            sasl,
        }
    }

    /// TLS without a certificate or a login.
    pub fn anonymous(&self) -> Credentials {
        let tls = Some(TlsFiles {
            ca: Some(self.ca()),
            ..TlsFiles::default()
        });
        Credentials { tls, sasl: None }
    }

    /// TLS and a login with SCRAM-SHA-256. It does not create the user.
    pub fn user(&self, user: &str, password: impl Into<Secret>) -> Credentials {
        let sasl = Some(Sasl::scram(user, password.into()));
        Credentials {
            sasl,
            ..self.anonymous()
        }
    }

    /// Writes or replaces a certificate for the principal `User:CN=USER`, and returns TLS with it.
    pub fn issue_client(&self, user: &str, validity: Validity) -> Result<Credentials, LocalError> {
        let [cert, key] = self.paths(&format!("client-{user}"));
        self.authority()?
            .issue_client(user, validity)?
            .write(&cert, &key)?;
        let tls = Some(self.client_files(user));
        Ok(Credentials { tls, sasl: None })
    }

    /// The certificate and the key of a node.
    pub fn node_paths(&self, id: u32) -> [PathBuf; 2] {
        self.paths(&format!("node-{id}"))
    }

    /// Writes a node's certificate, unless the present one is still good for these names.
    pub fn ensure_node(&self, id: u32, cluster: &str, hosts: &[&str]) -> Result<(), LocalError> {
        let present = self.files(self.node_paths(id)).load().and_then(|set| {
            set.check_server(hosts)?;
            set.check_node(&node_name(Some(id), cluster))
        });
        if present.is_err() {
            let [cert, key] = self.node_paths(id);
            let issued = self.authority()?.issue_node(
                Some(id),
                cluster,
                hosts,
                Validity::days(VALID_DAYS),
            )?;
            issued.write(&cert, &key)?;
        }

        Ok(())
    }

    /// The configuration of a Chronik node. With a certificate, the peer and admin ports require TLS by default.
    pub fn chronik_settings(&self, id: u32) -> Vec<(&'static str, String)> {
        let text = |path: PathBuf| path.display().to_string();
        let [cert, key] = self.node_paths(id).map(text);
        let mut settings = vec![
            ("tls.cert", cert),
            ("tls.key", key),
            ("tls.ca", text(self.ca())),
            ("kafka.protocol", self.admin().protocol().to_owned()),
            (
                "security.super_users",
                format!("User:{0},User:CN={0}", Self::ADMIN),
            ),
        ];

        settings.push(match self.level {
            SecurityLevel::Tls => ("security.initial_authorization", "off".to_owned()),
            SecurityLevel::Full => (
                "security.bootstrap_user_file",
                text(self.bootstrap_user_file()),
            ),
        });
        settings
    }

    fn bootstrap_user_file(&self) -> PathBuf {
        self.dir.join("bootstrap-user")
    }

    fn client_files(&self, user: &str) -> TlsFiles {
        self.files(self.paths(&format!("client-{user}")))
    }

    fn files(&self, [cert, key]: [PathBuf; 2]) -> TlsFiles {
        TlsFiles {
            cert: Some(cert),
            key: Some(key),
            ca: Some(self.ca()),
            ..TlsFiles::default()
        }
    }

    fn paths(&self, name: &str) -> [PathBuf; 2] {
        ["crt", "key"].map(|ending| self.dir.join(format!("{name}.{ending}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_created_once_and_a_node_certificate_again_for_new_names() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Security::open(&dir.path().join("certs"), SecurityLevel::Full).unwrap();
        assert_eq!(open().admin(), open().admin());
        let issue = |host: &str| {
            open().ensure_node(1, "default", &[host]).unwrap();
            std::fs::read(&open().node_paths(1)[0]).unwrap()
        };
        assert_eq!(issue("127.0.0.1"), issue("127.0.0.1"));
        assert_ne!(issue("127.0.0.1"), issue("10.0.0.1"));
    }
}
