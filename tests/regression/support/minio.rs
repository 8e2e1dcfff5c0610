//! A MinIO server on loopback with one bucket, which the nodes reach through the fault proxy.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use chronik_local::foreign::run;
use chronik_local::{Launch, Process, free_port, probe, wait};

use crate::support::s3_proxy::Proxy;
use crate::support::{TestDir, test_dir, toolchain};

const BOUND: Duration = Duration::from_secs(120);

const USER: &str = "chronik";
pub(crate) const SECRET: &str = "the-secret-key";
const BUCKET: &str = "logs";

pub(crate) struct Minio {
    pub(crate) proxy: Proxy,
    address: SocketAddr,
    _process: Process,
    dir: TestDir,
}

impl Minio {
    pub(crate) fn start() -> Minio {
        let dir = test_dir();
        let minio = toolchain("minio", "minio-server");
        let address = SocketAddr::from(([127, 0, 0, 1], free_port().unwrap()));
        let text = |text: &OsStr| text.to_str().unwrap().to_owned();
        let path = minio
            .get_envs()
            .map(|(name, value)| (text(name), text(value.unwrap())));
        let settings = [
            ("MINIO_ROOT_USER", USER),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let line = format!("server --quiet --address {address} --certs-dir certs data");
        let launch = Launch {
            name: "minio".to_owned(),
            program: minio.get_program().into(),
            args: line.split(' ').map(OsString::from).collect(),
            environment: path.chain(settings).collect(),
            working_dir: dir.path().to_owned(),
            log: dir.path().join("minio.log"),
        };
        let process = launch.spawn().unwrap();
        let is_ready = || probe::http_ok(address, "/minio/health/cluster");
        wait::until("MinIO", BOUND, is_ready)
            .unwrap_or_else(|late| panic!("{late}: {}", launch.log_tail()));

        let minio = Minio {
            proxy: Proxy::start(address),
            address,
            _process: process,
            dir,
        };
        minio.request("PUT");
        minio.set_secret(SECRET);
        minio
    }

    /// The `[object_store]` section of a node.
    pub(crate) fn settings(&self) -> Vec<(&'static str, String)> {
        let credentials = self.dir.path().join("credentials").display().to_string();
        let endpoint = format!("http://{}", self.proxy.address());
        vec![
            ("object_store.url", format!("s3://{BUCKET}/test")),
            ("object_store.endpoint", endpoint),
            ("object_store.credentials_file", credentials),
        ]
    }

    /// Replaces the nodes' credentials file.
    pub(crate) fn set_secret(&self, secret: &str) {
        let text = format!("aws_access_key_id = {USER}\naws_secret_access_key = {secret}\n");
        fs::write(self.dir.path().join("credentials"), text).unwrap();
    }

    /// Returns the key and the size of each object, except snapshots, markers and generations.
    pub(crate) fn list(&self) -> Vec<(String, u64)> {
        let listing = self.request("GET");
        assert_eq!(element(&listing, "IsTruncated"), "false");
        let objects = listing.split("<Contents>").skip(1);
        let objects = objects.map(|it| (element(it, "Key"), element(it, "Size").parse().unwrap()));
        let objects = objects.filter(|(key, _)| {
            !key.contains("/snapshots/")
                && !key.contains("/markers/")
                && !key.contains("/generations/")
        });
        objects.collect()
    }

    /// Sends a request for the bucket itself, past the proxy.
    fn request(&self, method: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--noproxy", "*"])
            .args(["--request", method, "--user", &format!("{USER}:{SECRET}")])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .arg(format!("http://{}/{BUCKET}", self.address));
        run("curl", &mut curl).unwrap()
    }
}

fn element(xml: &str, name: &str) -> String {
    let (_, rest) = xml.split_once(&format!("<{name}>")).unwrap();
    rest.split_once('<').unwrap().0.to_owned()
}
