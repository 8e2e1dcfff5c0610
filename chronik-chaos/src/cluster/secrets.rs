//! The keys and passwords of a secured run. They are in one directory, which no disk fault touches and the janitor removes.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use chronik_local::{LocalError, Security, SecurityLevel};
use chronik_security::Secret;
use chronik_security::certificate::{
    Authority, Issued, Validity, now, write_private, write_public,
};
use chronik_security::credentials::{Connector, Credentials, Sasl};
use chronik_security::tls::TlsFiles;

use crate::kafka::User;
use crate::scenario::ClusterSpec;

/// The name of the workload's user.
const WORKLOAD: &str = "workload";
const YEAR_SECONDS: u64 = 365 * 24 * 3600;

/// Two CAs take turns. Kafka clients always trust both, because most libraries read their CA file only once.
#[derive(Debug)]
pub(crate) struct Secrets {
    security: Security,
    cluster_name: String,
    /// The first one issues certificates.
    authorities: [Issued; 2],
}

/// From a year ago for this many years, so that no clock fault leaves the period.
pub(crate) fn valid_for_years(years: u64) -> Validity {
    Validity {
        not_before: now() - YEAR_SECONDS,
        not_after: now() + years * YEAR_SECONDS,
    }
}

impl Secrets {
    pub(super) fn create(dir: &Path, cluster: &ClusterSpec) -> Result<Secrets, LocalError> {
        let authority = || Authority::create(valid_for_years(10)).map(|(_, issued)| issued);
        let name = cluster.settings.get("cluster.name");
        let mut secrets = Secrets {
            security: Security::open(dir, SecurityLevel::Full)?,
            cluster_name: name.map_or("default", String::as_str).to_owned(),
            authorities: [authority()?, authority()?],
        };
        write_public(&secrets.clients_ca(), &secrets.both_cas())?;
        secrets.trust_both()?;
        secrets.switch_issuer()?;
        secrets.trust_only_issuer()?;
        Ok(secrets)
    }

    pub(crate) fn security(&self) -> &Security {
        &self.security
    }

    /// The super user's login.
    pub(super) fn operator(&self) -> Result<User, LocalError> {
        self.user(Security::ADMIN, self.security.password().clone())
    }

    /// The super user's certificate, which unlike its password works without a quorum.
    pub(super) fn admin_connector(&self) -> Result<Connector, LocalError> {
        let tls = self.security.admin().tls;
        Ok(Connector::new(Credentials { tls, sasl: None })?)
    }

    /// Chooses the workload's password, and writes its properties for the operator of a drill.
    pub(super) fn new_workload_user(&self) -> Result<User, LocalError> {
        let user = self.user(WORKLOAD, Secret::random())?;
        let path = self.security.dir().join("workload.properties");
        write_private(&path, &user.librdkafka_properties())?;
        Ok(user)
    }

    pub(crate) fn user(&self, name: &str, password: Secret) -> Result<User, LocalError> {
        let tls = Some(TlsFiles {
            ca: Some(self.clients_ca()),
            ..TlsFiles::default()
        });
        let sasl = Some(Sasl::scram(name, password));
        Ok(User::new(Credentials { tls, sasl })?)
    }

    /// Writes or replaces a node's certificate and key.
    pub(crate) fn issue_node(
        &self,
        number: u32,
        ip: IpAddr,
        validity: Validity,
    ) -> Result<(), LocalError> {
        let hosts = ["localhost".to_owned(), ip.to_string()];
        let authority = self.security.authority()?;
        let issued = authority.issue_node(Some(number), &self.cluster_name, &hosts, validity)?;
        let [cert, key] = self.security.node_paths(number);
        Ok(issued.write(&cert, &key)?)
    }

    /// The first step of replacing the CA: the nodes' CA file gets the other one too.
    pub(crate) fn trust_both(&self) -> Result<(), LocalError> {
        Ok(write_public(&self.security.ca(), &self.both_cas())?)
    }

    /// The second step: the other CA issues all further certificates, beginning with the super user's.
    pub(crate) fn switch_issuer(&mut self) -> Result<(), LocalError> {
        self.authorities.swap(0, 1);
        write_private(&self.security.ca_key(), &self.authorities[0].key)?;
        let issued = self
            .security
            .issue_client(Security::ADMIN, valid_for_years(1));
        issued.map(drop)
    }

    /// The last step: the previous CA leaves the nodes' CA file.
    pub(crate) fn trust_only_issuer(&self) -> Result<(), LocalError> {
        Ok(write_public(
            &self.security.ca(),
            &self.authorities[0].cert,
        )?)
    }

    fn clients_ca(&self) -> PathBuf {
        self.security.dir().join("clients-ca.crt")
    }

    fn both_cas(&self) -> String {
        self.authorities.iter().map(|ca| ca.cert.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::tls::node_name;

    use super::*;

    #[test]
    fn a_certificate_is_trusted_until_the_last_step_of_replacing_its_ca() {
        let dir = tempfile::tempdir().unwrap();
        let mut secrets = Secrets::create(dir.path(), &ClusterSpec::default()).unwrap();
        let [cert, key] = secrets.security.node_paths(1).map(Some);
        let ca = Some(secrets.security.ca());
        let files = TlsFiles {
            cert,
            key,
            ca,
            ..TlsFiles::default()
        };

        let name = node_name(Some(1), "default");
        let is_trusted = || files.load().and_then(|set| set.check_node(&name)).is_ok();
        let ip = IpAddr::from([10, 77, 0, 1]);
        for _ in 0..2 {
            secrets.issue_node(1, ip, valid_for_years(1)).unwrap();
            assert!(is_trusted());
            secrets.trust_both().unwrap();
            secrets.switch_issuer().unwrap();
            assert!(is_trusted());
            secrets.trust_only_issuer().unwrap();
            assert!(!is_trusted());
        }
    }
}
