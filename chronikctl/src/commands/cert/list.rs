//! `chronikctl cert list`: the certificates of a directory, and whether each can be used.

use std::fs;
use std::path::{Path, PathBuf};

use chronik_admin::Code;
use chronik_security::certificate::{self, Description, Kind};
use chronik_security::tls::TlsFiles;
use schemars::JsonSchema;
use serde::Serialize;

use super::Directory;
use crate::clock;
use crate::exit::{Failure, Verdict};
use crate::output::{Cell, Column, Report, Rows, Table, Tone};

#[derive(Serialize, JsonSchema)]
pub(crate) struct CertificateList {
    certificates: Vec<Listed>,
}

#[derive(Serialize, JsonSchema)]
struct Listed {
    file: PathBuf,
    /// ca, node, server or client.
    kind: String,
    subject: String,
    issuer: String,
    names: Vec<String>,
    expires_at: String,
    /// Why it cannot be used.
    problem: Option<String>,
}

const COLUMNS: [Column; 7] = [
    Column::text("file"),
    Column::text("kind"),
    Column::text("subject"),
    Column::text("issuer").wide(),
    Column::text("names"),
    Column::text("expires"),
    Column::text("problem"),
];

pub(super) fn run(directory: &Directory) -> Result<Report, Failure> {
    let entries = fs::read_dir(&directory.certs_dir).map_err(|error| {
        let message = format!("cannot read {}: {error}", directory.certs_dir.display());
        Failure::new(Code::NotFound, message)
            .hint("check --certs-dir, or run chronikctl cert create-ca")
    })?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|ending| ending == "crt"));
    files.sort();

    let authorities = Description::read(&directory.ca()).unwrap_or_default();
    let mut certificates = Vec::new();
    for file in files {
        let chain = Description::read(&file).map_err(|error| Failure::usage(error.to_string()))?;
        certificates.extend(chain.iter().map(|certificate| Listed {
            file: file.clone(),
            kind: certificate.kind.to_string(),
            subject: certificate.subject.clone(),
            issuer: certificate.issuer.clone(),
            names: certificate.names.clone(),
            expires_at: clock::rfc3339(certificate.validity.not_after.saturating_mul(1000)),
            problem: find_problem(&file, certificate, authorities.iter().chain(&chain)),
        }));
    }

    let mut table = Table::new(&COLUMNS);
    for certificate in &certificates {
        table.row(vec![
            certificate.file.display().into(),
            certificate.kind.as_str().into(),
            certificate.subject.as_str().into(),
            certificate.issuer.as_str().into(),
            Cell::maybe(Some(certificate.names.join(",")).filter(|names| !names.is_empty())),
            certificate.expires_at.as_str().into(),
            certificate
                .problem
                .as_ref()
                .map_or(Cell::none(), |problem| Cell::toned(Tone::Bad, problem)),
        ]);
    }

    let list = CertificateList { certificates };
    let mut report = Report::of("CertificateList", "", &list);
    report.rows = Rows::Field("certificates");
    report.tables.push(table);
    if list.certificates.is_empty() {
        let line = format!("no *.crt file in {}", directory.certs_dir.display());
        report.headlines.push((Tone::Plain, line));
    }

    if list
        .certificates
        .iter()
        .any(|certificate| certificate.problem.is_some())
    {
        report.verdict = Verdict::No;
    }
    Ok(report)
}

fn find_problem<'a>(
    file: &Path,
    description: &Description,
    mut issuers: impl Iterator<Item = &'a Description>,
) -> Option<String> {
    if description.validity.not_after < certificate::now() {
        return Some("expired".to_owned());
    }
    if !issuers.any(|issuer| issuer.subject == description.issuer) {
        return Some("its CA is not in ca.crt".to_owned());
    }

    let key = file.with_extension("key");
    let is_paired = description.kind != Kind::Ca && key.exists();
    if !is_paired {
        return None;
    }

    let pair = TlsFiles {
        cert: Some(file.to_owned()),
        key: Some(key),
        ..TlsFiles::default()
    };
    pair.load().err().map(|error| error.to_string())
}
