//! The names that make a certificate that of a node of this cluster, and the dialer's check of them.

use std::sync::Arc;

use chronik_security::certificate::Description;
use chronik_security::tls::{
    CertificateDer, TlsError, TlsSet, has_exact_name, node_name, server_name,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::config::{Config, PeerIdentity};

#[derive(Clone, Debug)]
pub(super) struct NodeNames {
    cluster: Arc<str>,
    identity: PeerIdentity,
}

/// Verifies a server as any node of the cluster. The standard verifier needs its name in advance.
#[derive(Debug)]
struct AnyNodeVerifier {
    names: NodeNames,
    set: Arc<TlsSet>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl NodeNames {
    pub(super) fn of(config: &Config) -> NodeNames {
        NodeNames {
            cluster: config.cluster.name.as_str().into(),
            identity: config.peer.identity,
        }
    }

    pub(super) fn name_of(&self, node: u32) -> String {
        let named_node = if self.identity == PeerIdentity::Node {
            Some(node)
        } else {
            None
        };
        node_name(named_node, &self.cluster)
    }

    /// Returns the name of this node, or without an id of any node, if the certificate has it. A wildcard does not count.
    pub(super) fn find(
        &self,
        certificate: &CertificateDer<'_>,
        node: Option<u32>,
    ) -> Option<String> {
        let candidates: Vec<u32> = match (node, self.identity) {
            (None, PeerIdentity::Node) => Description::of(certificate)?
                .names
                .iter()
                .filter_map(|name| name.strip_prefix("node-")?.split('.').next()?.parse().ok())
                .collect(),
            _ => vec![node.unwrap_or_default()],
        };
        let mut names = candidates.into_iter().map(|node| self.name_of(node));
        names.find(|name| has_exact_name(certificate, name))
    }

    /// Why a certificate in which [`Self::find`] finds nothing is refused.
    pub(super) fn explain_missing(&self, node: Option<u32>) -> String {
        let name = match (node, self.identity) {
            (None, PeerIdentity::Node) => format!("node-ID.{}.chronik", self.cluster),
            _ => self.name_of(node.unwrap_or_default()),
        };
        format!(
            "the other side's certificate lacks the name {name}; check `cluster.name` and `peer.identity` on both nodes, \
             or issue it with `chronikctl cert create-node`"
        )
    }

    /// The configuration and the name with which to dial this node, or without an id any node.
    pub(super) fn client_config(
        &self,
        set: &Arc<TlsSet>,
        node: Option<u32>,
    ) -> Result<(Arc<ClientConfig>, ServerName<'static>), TlsError> {
        let mut config = set.client_config(&[])?;
        let Some(node) = node else {
            let verifier = AnyNodeVerifier {
                names: self.clone(),
                set: set.clone(),
                algorithms: config.crypto_provider().signature_verification_algorithms,
            };
            Arc::make_mut(&mut config)
                .dangerous()
                .set_certificate_verifier(Arc::new(verifier));
            return Ok((config, server_name(&node_name(None, &self.cluster))?));
        };
        Ok((config, server_name(&self.name_of(node))?))
    }
}

impl ServerCertVerifier for AnyNodeVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let name = self.names.find(certificate, None);
        let name = name.ok_or_else(|| rustls::Error::General(self.names.explain_missing(None)))?;
        let chain = [std::slice::from_ref(certificate), intermediates].concat();
        match server_name(&name).and_then(|name| self.set.verify_server(&chain, &name)) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(error) => Err(rustls::Error::General(error.to_string())),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
