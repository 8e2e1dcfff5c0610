//! The address of a bucket or of something in it, and that of the server which has the bucket.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use super::value::{Kind, Literal, Value, ValueError};

/// A bucket with an optional prefix, a directory that stands in for one, or an object. It never holds a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrl {
    provider: Provider,
    /// Empty for a directory.
    bucket: String,
    /// Without a leading or a trailing slash.
    path: String,
}

/// The kind of object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Gcs,
    Azure,
    Directory,
}

/// The `http://` or `https://` URL of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerUrl(pub String);

const URL: Kind = Kind {
    name: "URL",
    placeholder: "URL",
    literal: Literal::Quoted,
};

impl Provider {
    const ALL: [Self; 4] = [Self::S3, Self::Gcs, Self::Azure, Self::Directory];

    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
            Self::Directory => "file",
        }
    }
}

impl BucketUrl {
    /// The address of a local directory.
    pub fn directory(dir: &Path) -> Self {
        let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        Self {
            provider: Provider::Directory,
            bucket: String::new(),
            path: absolute.to_string_lossy().trim_matches('/').to_owned(),
        }
    }

    /// The address of a key below this one.
    pub fn join(&self, key: &str) -> Self {
        let path = format!("{}/{key}", self.path);
        Self {
            path: path.trim_matches('/').to_owned(),
            ..self.clone()
        }
    }

    /// This address without its last segment, and that segment.
    pub fn split_last(&self) -> (Self, &str) {
        let (path, last) = self.path.rsplit_once('/').unwrap_or(("", &self.path));
        let parent = Self {
            path: path.to_owned(),
            ..self.clone()
        };
        (parent, last)
    }

    /// The key of `other` if it lies below this address; empty if both are equal.
    pub fn key_of<'a>(&self, other: &'a Self) -> Option<&'a str> {
        if (self.provider, &self.bucket) != (other.provider, &other.bucket) {
            return None;
        }
        let rest = other.path.strip_prefix(&self.path)?;
        if self.path.is_empty() || rest.is_empty() {
            Some(rest)
        } else {
            rest.strip_prefix('/')
        }
    }

    pub(crate) fn provider(&self) -> Provider {
        self.provider
    }

    pub(crate) fn bucket(&self) -> &str {
        &self.bucket
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}

impl FromStr for BucketUrl {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let syntax = || ValueError::Syntax {
            expected: "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY",
        };
        if may_hold_secret(text) {
            return Err(ValueError::Credentials);
        }

        let (scheme, rest) = text.split_once("://").ok_or_else(syntax)?;
        let mut providers = Provider::ALL.into_iter();
        let provider = providers.find(|provider| provider.scheme() == scheme);
        let provider = provider.ok_or_else(syntax)?;
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_end_matches('/');
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        let has_place = match provider {
            Provider::Directory => bucket.is_empty() && !path.is_empty(),
            _ => !bucket.is_empty() && bucket.bytes().all(is_name),
        };

        if has_place
            && (path.is_empty()
                || path.split('/').all(|part| {
                    !matches!(part, "" | "." | "..") && !part.contains(char::is_control)
                }))
        {
            Ok(Self {
                provider,
                bucket: bucket.to_owned(),
                path: path.to_owned(),
            })
        } else {
            Err(syntax())
        }
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.provider.scheme(), self.bucket)?;
        if self.path.is_empty() {
            Ok(())
        } else {
            write!(formatter, "/{}", self.path)
        }
    }
}

impl Value for BucketUrl {
    const KIND: Kind = URL;

    fn parse(text: &str) -> Result<Self, ValueError> {
        Self::from_str(text)
    }
}

impl Value for ServerUrl {
    const KIND: Kind = URL;

    fn parse(text: &str) -> Result<Self, ValueError> {
        if may_hold_secret(text) {
            return Err(ValueError::Credentials);
        }

        let url = reqwest::Url::parse(text).ok().filter(|url| {
            matches!(url.scheme(), "http" | "https")
                && url.fragment().is_none()
                && url.as_str().parse::<hyper::Uri>().is_ok()
        });
        let url = url.ok_or(ValueError::Syntax {
            expected: "a URL like https://minio.example:9000",
        })?;
        Ok(Self(url.as_str().trim_end_matches('/').to_owned()))
    }
}

/// A user, a password or a signed query. A password may contain slashes, so only a directory may have an `@`.
fn may_hold_secret(text: &str) -> bool {
    !text.starts_with("file:///") && text.contains(['@', '?'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> BucketUrl {
        BucketUrl::from_str(text).expect("valid")
    }

    #[test]
    fn an_address_is_shown_as_it_was_written() {
        for text in ["s3://b", "gs://b/p", "az://c/p/q", "file:///mnt/a b@c"] {
            assert_eq!(url(text).to_string(), text);
            assert_eq!(url(&format!("{text}/")), url(text));
        }
        assert_eq!(BucketUrl::directory(Path::new("/a/b")), url("file:///a/b"));
        assert_eq!(url("s3://b").join("p/q"), url("s3://b/p/q"));
        assert_eq!(url("s3://b/p").split_last(), (url("s3://b"), "p"));
    }

    #[test]
    fn secrets_and_malformed_addresses_are_refused() {
        for text in ["s3://key:se/cret@b/p", "az://c/p?sig=secret"] {
            assert_eq!(BucketUrl::from_str(text), Err(ValueError::Credentials));
        }
        let endpoint = ServerUrl::parse("https://key:secret@minio");
        assert_eq!(endpoint, Err(ValueError::Credentials));
        for text in ["/mnt", "ftp://b", "s3:///p", "file://a/b", "s3://b/../p"] {
            assert!(BucketUrl::from_str(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_key_lies_below_whole_segments() {
        let object = url("s3://b/prefix/a/1");
        assert_eq!(url("s3://b/prefix").key_of(&object), Some("a/1"));
        assert_eq!(url("s3://b").key_of(&object), Some("prefix/a/1"));
        assert_eq!(url("s3://b/pre").key_of(&object), None);
        assert_eq!(url("gs://b/prefix").key_of(&object), None);
    }
}
