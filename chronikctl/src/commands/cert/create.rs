//! `chronikctl cert create-ca`, `create-node` and `create-client`: each writes two files and says how to use them.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path, PathBuf};
use std::time::Duration;

use chronik_admin::Code;
use chronik_context::Access;
use chronik_security::certificate::{
    Authority, Description, Issued, Validity, write_private, write_public,
};
use chronik_security::tls::TlsError;
use schemars::JsonSchema;
use serde::Serialize;

use super::Directory;
use crate::args::interval;
use crate::clock;
use crate::config::shell_words;
use crate::exit::Failure;
use crate::output::{Report, Tone, quoted};

#[derive(Debug, clap::Args)]
pub(crate) struct CaArgs {
    /// Add a second CA to ca.crt, to replace the present one without an outage; name a new file with --ca-key
    #[arg(long, conflicts_with = "overwrite")]
    rotate: bool,
    /// How long the CA is valid
    #[arg(long, value_name = "TIME", default_value = "3650d", value_parser = interval)]
    expires_in: Duration,
    #[command(flatten)]
    files: Files,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// The node's `node.id`
    #[arg(value_name = "NODE", required_unless_present = "shared")]
    id: Option<u32>,
    /// One certificate for all nodes, which then need peer.identity = "any-node"
    #[arg(long, conflicts_with = "id")]
    shared: bool,
    /// The DNS names and IP addresses by which clients reach the node
    #[arg(long, value_name = "HOST,..", value_delimiter = ',', required = true)]
    hosts: Vec<String>,
    /// The nodes' `cluster.name`
    #[arg(long, value_name = "NAME", default_value = DEFAULT_CLUSTER)]
    cluster_name: String,
    #[command(flatten)]
    leaf: Leaf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ClientArgs {
    /// Common name of the certificate
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    leaf: Leaf,
}

#[derive(Debug, clap::Args)]
struct Leaf {
    /// How long the certificate is valid
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = interval)]
    expires_in: Duration,
    #[command(flatten)]
    files: Files,
}

#[derive(Debug, clap::Args)]
struct Files {
    #[command(flatten)]
    directory: Directory,
    /// The CA's key, which only these commands need; never copy it to a node
    #[arg(long, value_name = "FILE", default_value = "private/ca.key")]
    ca_key: PathBuf,
    /// Replace files that exist
    #[arg(long)]
    overwrite: bool,
}

/// A certificate that was written.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CertificateCreated {
    cert: PathBuf,
    key: PathBuf,
    subject: String,
    /// DNS names and IP addresses.
    names: Vec<String>,
    expires_at: String,
}

const DEFAULT_CLUSTER: &str = "default";
/// As in `docs/deployment.md`.
const NODE_CERTS_DIR: &str = "/etc/chronik/certs";

/// The name is also a file name, and needs no escaping in a principal.
fn parse_name(text: &str) -> Result<String, String> {
    if !text.is_empty()
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "._-@".contains(letter))
    {
        Ok(text.to_owned())
    } else {
        Err("a name consists of letters, digits and . _ - @".to_owned())
    }
}

pub(super) fn create_ca(args: &CaArgs) -> Result<Report, Failure> {
    let files = &args.files;
    let cert = files.directory.ca();
    let key = &files.ca_key;
    // After a rotation, this file replaces the bundle.
    let alone = key.with_added_extension("crt");
    let mut trusted = String::new();
    if args.rotate {
        refuse_existing(
            &[key, &alone],
            "name a new file with --ca-key; the present key is not replaced",
        )?;
        Description::read(&cert).map_err(invalid)?;
        trusted = fs::read_to_string(&cert)
            .map_err(|error| Failure::usage(format!("cannot read {}: {error}", cert.display())))?;
    } else if !files.overwrite {
        let hint = "--rotate adds a second CA; --overwrite replaces this one, and invalidates its certificates";
        refuse_existing(&[&cert, key], hint)?;
    }

    let (_, issued) = Authority::create(Validity::lasting(args.expires_in)).map_err(invalid)?;
    create_parent(key)?;
    create_parent(&cert)?;
    write_private(key, &issued.key).map_err(unwritten)?;

    let flags = format!(
        "--certs-dir {} --ca-key {}",
        word(&files.directory.certs_dir),
        word(key)
    );
    let mut next = vec![format!("keep {} secret; no node needs it", key.display())];
    if args.rotate {
        write_public(&alone, &issued.cert).map_err(unwritten)?;
        next.extend([
            format!(
                "1. copy {}, which also has the old CA, to all nodes and clients",
                cert.display()
            ),
            format!("2. create and copy every certificate again, with {flags} --overwrite"),
            format!(
                "3. drop the old CA with `cp {} {}`, and copy that file once more",
                word(&alone),
                word(&cert)
            ),
        ]);
    } else {
        next.extend([
            format!("chronikctl cert create-node 1 --hosts HOST {flags}"),
            format!("chronikctl cert create-client admin {flags}"),
        ]);
    }

    write_public(&cert, &[issued.cert.as_str(), &trusted].concat()).map_err(unwritten)?;
    Ok(render(&issued, &cert, key, next))
}

pub(super) fn create_node(args: &NodeArgs) -> Result<Report, Failure> {
    let name = args.id.map_or("node".to_owned(), |id| format!("node-{id}"));
    let (issued, [cert, key, ca]) = args.leaf.issue(&name, |authority, validity| {
        authority.issue_node(args.id, &args.cluster_name, &args.hosts, validity)
    })?;
    let mut next = vec![format!(
        "copy both and {} to {NODE_CERTS_DIR} on the node, and add to its configuration:",
        ca.display()
    )];
    let mut set = |key: &str, value: &str| next.push(format!("  {key} = {value:?}"));
    for (name, file) in [("tls.cert", &cert), ("tls.key", &key), ("tls.ca", &ca)] {
        let file_name = file.file_name().unwrap_or_default();
        set(name, &format!("{NODE_CERTS_DIR}/{}", file_name.display()));
    }

    set("kafka.protocol", "sasl_ssl");
    if args.shared {
        set("peer.identity", "any-node");
    }
    if args.cluster_name != DEFAULT_CLUSTER {
        set("cluster.name", &args.cluster_name);
    }

    Ok(render(&issued, &cert, &key, next))
}

pub(super) fn create_client(args: &ClientArgs) -> Result<Report, Failure> {
    let name = &args.name;
    let (issued, files) = args
        .leaf
        .issue(&format!("client-{name}"), |authority, validity| {
            authority.issue_client(name, validity)
        })?;
    let [tls_cert, tls_key, tls_ca] = files
        .each_ref()
        .map(|file| Some(file.display().to_string()));
    let access = Access {
        tls_ca,
        tls_cert,
        tls_key,
        ..Access::default()
    };

    let next = vec![
        format!(
            "its principal is User:CN={name}; list it in security.super_users, or give it a role and ACLs"
        ),
        format!(
            "chronikctl context add NAME {}--admin HOST:9292",
            shell_words(&access.arguments())
        ),
    ];
    Ok(render(&issued, &files[0], &files[1], next))
}

impl Leaf {
    /// Writes `NAME.crt` and `NAME.key`, and returns their absolute paths and that of the CA.
    fn issue(
        &self,
        name: &str,
        sign: impl FnOnce(&Authority, Validity) -> Result<Issued, TlsError>,
    ) -> Result<(Issued, [PathBuf; 3]), Failure> {
        let Files {
            directory,
            ca_key,
            overwrite,
        } = &self.files;
        let [cert, key] =
            ["crt", "key"].map(|ending| directory.certs_dir.join(format!("{name}.{ending}")));
        if !overwrite {
            refuse_existing(&[&cert, &key], "add --overwrite to replace it")?;
        }

        let authority = Authority::load(&directory.ca(), ca_key).map_err(|error| {
            invalid(error).hint("check --certs-dir and --ca-key, or run chronikctl cert create-ca")
        })?;
        let issued = sign(&authority, Validity::lasting(self.expires_in)).map_err(invalid)?;
        issued.write(&cert, &key).map_err(unwritten)?;
        Ok((
            issued,
            [cert, key, directory.ca()].map(|file| path::absolute(&file).unwrap_or(file)),
        ))
    }
}

fn refuse_existing(files: &[&PathBuf], hint: &str) -> Result<(), Failure> {
    match files.iter().find(|file| file.exists()) {
        Some(file) => Err(Failure::new(
            Code::AlreadyExists,
            format!("{} already exists", file.display()),
        )
        .hint(hint)),
        None => Ok(()),
    }
}

fn create_parent(file: &Path) -> Result<(), Failure> {
    let parent = file.parent().unwrap_or(Path::new("."));
    let created = DirBuilder::new().recursive(true).mode(0o700).create(parent);
    created.map_err(|error| {
        Failure::new(
            Code::Internal,
            format!("cannot create {}: {error}", parent.display()),
        )
    })
}

fn render(issued: &Issued, cert: &Path, key: &Path, next: Vec<String>) -> Report {
    let description = &issued.description;
    let created = CertificateCreated {
        cert: cert.to_owned(),
        key: key.to_owned(),
        subject: description.subject.clone(),
        names: description.names.clone(),
        expires_at: clock::rfc3339(description.validity.not_after.saturating_mul(1000)),
    };
    let mut report = Report::of("CertificateCreated", "", &created);
    let line = format!(
        "wrote {} and {}: {}, valid until {}",
        cert.display(),
        key.display(),
        created.subject,
        created.expires_at
    );
    report.headlines.push((Tone::Good, line));
    report.footers = next.into_iter().map(|line| (Tone::Plain, line)).collect();
    report
}

fn word(file: &Path) -> String {
    quoted(&file.to_string_lossy())
}

fn invalid(error: TlsError) -> Failure {
    Failure::usage(error.to_string())
}

fn unwritten(error: TlsError) -> Failure {
    Failure::new(Code::Internal, error.to_string())
}
