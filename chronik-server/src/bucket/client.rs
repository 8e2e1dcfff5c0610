//! The `object_store` crate: builds its client from the settings, and bounds what its calls return.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_security::tls::TlsFiles;
use futures_util::StreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Location;
use object_store::{
    BackoffConfig, ClientOptions, GetOptions, GetResultPayload, ObjectStore, ObjectStoreExt,
    PutPayload, RetryConfig,
};

use super::ObjectInfo;
use super::error::{BucketError, classify};
use crate::config::{self, BucketUrl, Provider};

/// A configured client of one bucket.
#[derive(Clone)]
pub(super) struct Client {
    store: Arc<dyn ObjectStore>,
    url: BucketUrl,
    /// What precedes every key in the store.
    root: Location,
}

/// Gives the library our HTTP client, since its own needs a process-wide TLS provider.
#[derive(Debug)]
struct Connector(reqwest::Client);

type SetupError = Box<dyn std::error::Error>;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(2);
const MAX_LISTED: usize = 1_000_000;

impl Client {
    /// Reads the files of the settings, so it belongs on a thread that may block.
    pub(super) fn new(url: BucketUrl, settings: &config::ObjectStore) -> Result<Self, BucketError> {
        match build(&url, settings) {
            Ok((store, root)) => Ok(Self { store, url, root }),
            Err(error) => Err(BucketError::Invalid(format!(
                "cannot use {url} with the settings of `[object_store]`: {error}"
            ))),
        }
    }

    /// Returns a client whose keys are relative to a prefix of this one's.
    pub(super) fn below(self, prefix: &str) -> Result<Self, BucketError> {
        Ok(Self {
            root: self.locate(prefix)?,
            url: self.url.join(prefix),
            store: self.store,
        })
    }

    pub(super) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), BucketError> {
        let location = self.locate(key)?;
        let put = self.store.put(&location, PutPayload::from(bytes)).await;
        put.map(drop).map_err(|error| self.failure(key, &error))
    }

    pub(super) async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let failure = |error: object_store::Error| self.failure(key, &error);
        let location = self.locate(key)?;
        let options = GetOptions {
            range: Some(range.clone().into()),
            ..GetOptions::default()
        };
        let found = self.store.get_opts(&location, options).await;
        let found = found.map_err(failure)?;
        if found.range != range {
            let url = self.url.join(key);
            let size = found.meta.size;
            let problem = format!("{url} has {size} bytes, and so lacks {range:?}");
            return Err(BucketError::OutOfRange(problem));
        }

        let size = (range.end - range.start) as usize;
        let bytes = if matches!(found.payload, GetResultPayload::File(..)) {
            found.bytes().await.map_err(failure)?
        } else {
            let mut body = found.into_stream();
            let mut bytes = Vec::with_capacity(size);
            while bytes.len() <= size {
                let Some(chunk) = body.next().await else {
                    break;
                };
                bytes.extend_from_slice(&chunk.map_err(failure)?);
            }
            Bytes::from(bytes)
        };

        if bytes.len() != size {
            return Err(BucketError::Unavailable(format!(
                "{}: the response has another length than the {size} bytes requested",
                self.url.join(key)
            )));
        }
        Ok(bytes)
    }

    pub(super) async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>, BucketError> {
        let location = self.locate(prefix)?;
        let mut listed = self.store.list(Some(&location));
        let mut objects = Vec::new();
        while let Some(object) = listed.next().await {
            let object = object.map_err(|error| self.failure(prefix, &error))?;
            if objects.len() == MAX_LISTED {
                let url = self.url.join(prefix);
                let problem = format!("{url} has more than {MAX_LISTED} objects");
                return Err(BucketError::Invalid(problem));
            }
            objects.extend(self.key_of(&object.location).map(|key| ObjectInfo {
                key,
                size: object.size,
                modified_ms: object.last_modified.timestamp_millis(),
            }));
        }

        objects.sort_unstable_by(|first, second| first.key.cmp(&second.key));
        Ok(objects)
    }

    pub(super) async fn list_dirs(&self, prefix: &str) -> Result<Vec<String>, BucketError> {
        let location = self.locate(prefix)?;
        let listed = self.store.list_with_delimiter(Some(&location)).await;
        let listed = listed.map_err(|error| self.failure(prefix, &error))?;
        let names = listed.common_prefixes.iter().filter_map(Location::filename);
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort_unstable();
        Ok(names)
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), BucketError> {
        let location = self.locate(key)?;
        let deleted = self.store.delete(&location).await;
        deleted.map_err(|error| self.failure(key, &error))
    }

    /// Refuses `..`, so that no key leaves the prefix.
    fn locate(&self, key: &str) -> Result<Location, BucketError> {
        Location::parse(format!("{}/{key}", self.root))
            .map_err(|_| BucketError::Invalid(format!("{key:?} is not a valid key")))
    }

    fn key_of(&self, location: &Location) -> Option<String> {
        let location: &str = location.as_ref();
        let root: &str = self.root.as_ref();
        let key = match root {
            "" => location,
            _ => location.strip_prefix(root)?.strip_prefix('/')?,
        };
        Some(key.to_owned())
    }

    fn failure(&self, key: &str, error: &object_store::Error) -> BucketError {
        classify(&self.url.join(key), error)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

/// With a credentials file the environment is ignored, so that the two are never mixed.
fn build(
    url: &BucketUrl,
    settings: &config::ObjectStore,
) -> Result<(Arc<dyn ObjectStore>, Location), SetupError> {
    let endpoint = settings.endpoint.as_ref().map(|url| url.0.as_str());
    let file = settings.credentials_file.as_deref();
    let retry = RetryConfig {
        backoff: BackoffConfig {
            max_backoff: MAX_BACKOFF,
            ..BackoffConfig::default()
        },
        max_retries: settings.retries as usize,
        retry_timeout: settings.request_timeout,
    };

    let store: Arc<dyn ObjectStore> = match url.provider() {
        Provider::Directory => {
            let dir = resolve(&Path::new("/").join(url.path()))?;
            let store: Arc<dyn ObjectStore> = Arc::new(LocalFileSystem::new().with_fsync(true));
            return Ok((store, Location::from_absolute_path(dir)?));
        }
        Provider::S3 => {
            let mut builder = match file {
                Some(_) => AmazonS3Builder::new(),
                None => AmazonS3Builder::from_env(),
            };
            for (key, value) in read_credentials(file)? {
                builder = builder.with_config(key, value);
            }

            if let Some(endpoint) = endpoint {
                // This key takes precedence over the endpoints of the environment.
                let key = object_store::aws::AmazonS3ConfigKey::S3Endpoint;
                builder = builder.with_config(key, endpoint);
            }

            if let Some(region) = &settings.region {
                builder = builder.with_region(region);
            }
            let builder = builder
                .with_bucket_name(url.bucket())
                .with_disable_bulk_delete(true)
                .with_retry(retry);
            Arc::new(builder.with_http_connector(connector(settings)?).build()?)
        }
        Provider::Gcs => {
            let mut builder = match file {
                Some(file) => GoogleCloudStorageBuilder::new()
                    .with_application_credentials(file.to_string_lossy()),
                None => GoogleCloudStorageBuilder::from_env(),
            };
            if let Some(endpoint) = endpoint {
                builder = builder.with_base_url(endpoint);
            }
            let builder = builder.with_bucket_name(url.bucket()).with_retry(retry);
            Arc::new(builder.with_http_connector(connector(settings)?).build()?)
        }
        Provider::Azure => {
            let mut builder = match file {
                Some(_) => MicrosoftAzureBuilder::new(),
                None => MicrosoftAzureBuilder::from_env(),
            };
            for (key, value) in read_credentials(file)? {
                builder = builder.with_config(key, value);
            }
            if let Some(endpoint) = endpoint {
                builder = builder.with_endpoint(endpoint.to_owned());
            }
            let builder = builder.with_container_name(url.bucket()).with_retry(retry);
            Arc::new(builder.with_http_connector(connector(settings)?).build()?)
        }
    };
    Ok((store, Location::parse(url.path())?))
}

fn connector(settings: &config::ObjectStore) -> Result<Connector, SetupError> {
    let endpoint = settings.endpoint.as_ref();
    let is_plain = endpoint.is_some_and(|url| url.0.starts_with("http://"));
    // A machine without the system's CAs can still use an endpoint in plain text.
    let tls = if !is_plain || settings.ca.is_some() {
        Some(TlsFiles {
            ca: settings.ca.clone(),
            ..TlsFiles::default()
        })
    } else {
        None
    };
    let builder = chronik_security::http::async_client_builder(tls.as_ref())?;
    let builder = builder
        .user_agent(concat!("chronik/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT);
    Ok(Connector(builder.build()?))
}

/// The canonical path of a directory that may not exist yet.
fn resolve(dir: &Path) -> io::Result<PathBuf> {
    match (dir.canonicalize(), dir.parent(), dir.file_name()) {
        (Err(error), Some(parent), Some(name)) if error.kind() == io::ErrorKind::NotFound => {
            Ok(resolve(parent)?.join(name))
        }
        (result, ..) => result,
    }
}

fn read_credentials<K: FromStr>(file: Option<&Path>) -> Result<Vec<(K, String)>, String> {
    let Some(file) = file else {
        return Ok(Vec::new());
    };
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
    let parsed = text.and_then(|text| parse_credentials(&text));
    parsed.map_err(|problem| format!("{}: {problem}", file.display()))
}

/// Parses lines `KEY = VALUE`; of a file with profiles, those of `[default]`. An error never quotes the text.
pub(super) fn parse_credentials<K: FromStr>(text: &str) -> Result<Vec<(K, String)>, String> {
    let mut pairs = Vec::new();
    let mut is_default = true;
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.starts_with('[') {
            is_default = line == "[default]";
        } else if is_default && !line.is_empty() && !line.starts_with(['#', ';']) {
            let pair = line.split_once('=').and_then(|(key, value)| {
                let key: K = key.trim().to_ascii_lowercase().parse().ok()?;
                let value = value.trim().trim_matches('"');
                let is_printable = value.bytes().all(|byte| byte.is_ascii_graphic());
                if is_printable {
                    Some((key, value.to_owned()))
                } else {
                    None
                }
            });
            let problem = || format!("line {} is not KEY = VALUE with a known key", index + 1);
            pairs.push(pair.ok_or_else(problem)?);
        }
    }

    if pairs.is_empty() {
        return Err("it has no credentials outside a profile or in `[default]`".to_owned());
    }
    Ok(pairs)
}
