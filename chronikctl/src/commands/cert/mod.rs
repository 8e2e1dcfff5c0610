//! `chronikctl cert`: a private CA with its node and client certificates, as files in one directory.

mod create;
mod list;
mod reload;

use std::path::PathBuf;

use clap::Subcommand;

use crate::exit::Failure;
use crate::output::Report;
use crate::session::Session;

pub(crate) use create::CertificateCreated;
pub(crate) use list::CertificateList;

#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    /// Creates a CA: ca.crt in the certificate directory, and its key apart from that
    #[command(
        after_help = "Examples:\n  chronikctl cert create-ca\n  chronikctl cert create-ca --certs-dir certs --ca-key /media/vault/ca.key\n  chronikctl cert create-ca --rotate --ca-key private/ca-2.key"
    )]
    CreateCa(create::CaArgs),
    /// Creates the certificate for all ports of a node
    #[command(
        after_help = "Examples:\n  chronikctl cert create-node 1 --hosts kafka-1.example.com,10.0.0.1\n  chronikctl cert create-node --shared --hosts '*.chronik.prod.svc' --cluster-name prod"
    )]
    CreateNode(create::NodeArgs),
    /// Creates a client certificate for the principal User:CN=NAME
    #[command(
        after_help = "Examples:\n  chronikctl cert create-client admin\n  chronikctl cert create-client billing --expires-in 90d --overwrite"
    )]
    CreateClient(create::ClientArgs),
    /// Lists the certificates of a directory; exits 10 if one has expired, lacks its CA or has the wrong key
    #[command(
        after_help = "Examples:\n  chronikctl cert list\n  chronikctl cert list --certs-dir /etc/chronik/certs"
    )]
    List(Directory),
    /// Makes all nodes read their certificate files now; exits 1 if a node refuses its files
    #[command(after_help = "Examples:\n  chronikctl cert reload --yes")]
    Reload(reload::Args),
}

/// The certificate directory.
#[derive(Debug, clap::Args)]
pub(crate) struct Directory {
    /// Directory with ca.crt and the certificates and keys of nodes and clients
    #[arg(long, value_name = "DIR", default_value = "certs")]
    certs_dir: PathBuf,
}

impl Directory {
    /// The CAs that nodes and clients trust.
    fn ca(&self) -> PathBuf {
        self.certs_dir.join("ca.crt")
    }
}

pub(crate) async fn run(session: &Session, cert: &Cert) -> Result<Report, Failure> {
    match cert {
        Cert::CreateCa(args) => create::create_ca(args),
        Cert::CreateNode(args) => create::create_node(args),
        Cert::CreateClient(args) => create::create_client(args),
        Cert::List(directory) => list::run(directory),
        Cert::Reload(args) => reload::run(session, args).await,
    }
}
