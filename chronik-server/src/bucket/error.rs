//! Why a request to the bucket failed, in words for an operator and without secrets.

use std::error::Error;

use crate::config::BucketUrl;

/// A failed request. Each text is a complete message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The object is shorter than the range.
    #[error("{0}")]
    OutOfRange(String),
    /// Credentials are missing, wrong or lack a permission.
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    NoBucket(String),
    /// A setting, a key or a size is wrong.
    #[error("{0}")]
    Invalid(String),
    /// A timeout, the network, or an error of the server.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster may not delete in the bucket now.
    #[error("{0}")]
    OnHold(String),
}

/// The library keeps the type with the HTTP status private, so the status is taken from its text.
const STATUS_MARKER: &str = "non-2xx status code: ";
const MAX_DETAIL_CHARS: usize = 500;
/// The last link of the providers' credential chains.
const METADATA_HOSTS: [&str; 2] = ["169.254.169.254", "metadata.google.internal"];

/// Translates the error of a request for `url`.
pub(super) fn classify(url: &BucketUrl, error: &object_store::Error) -> BucketError {
    let text = with_causes(error);
    // A body may repeat the request's headers, with a session token: only its error code is kept.
    let (request, response) = text.split_once(STATUS_MARKER).unwrap_or((&text, ""));
    let (status, body) = response.split_once(": ").unwrap_or((response, ""));
    let code = error_code(body).unwrap_or_default();
    let detail = match status {
        "" => without_queries(request),
        _ => format!("{status} {code}").trim_end().to_owned(),
    };
    let is_missing = matches!(error, object_store::Error::NotFound { .. });

    match (status.get(..3).unwrap_or_default(), code) {
        (_, "NoSuchBucket" | "ContainerNotFound") => BucketError::NoBucket(format!(
            "the bucket `{}` does not exist ({detail}); create it, or correct `object_store.url`",
            url.bucket()
        )),
        _ if is_missing => BucketError::NotFound(format!("{url} does not exist")),
        _ if METADATA_HOSTS.iter().any(|host| request.contains(host)) => {
            BucketError::Denied(format!(
                "no credentials for {url}: none are configured, and the machine's metadata service gave none ({detail}); \
                 set `object_store.credentials_file` or the provider's environment variables"
            ))
        }
        ("401" | "403", _) | (_, "ExpiredToken" | "InvalidToken") => BucketError::Denied(format!(
            "access to {url} is denied ({detail}); check the credentials, and that they may put, get, list and delete"
        )),
        ("", _) if request.contains("Wanted range starting at") => too_short(url),
        ("416", _) => too_short(url),
        ("301" | "307", _) | (_, "AuthorizationHeaderMalformed") => BucketError::Invalid(format!(
            "{url} is in another region ({detail}); correct `object_store.region`"
        )),
        _ => BucketError::Unavailable(format!("a request for {url} failed: {detail}")),
    }
}

fn too_short(url: &BucketUrl) -> BucketError {
    BucketError::OutOfRange(format!("{url} ends before the requested range"))
}

/// Most errors of the library already contain the text of their cause.
fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let more = cause.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        source = cause.source();
    }
    text
}

/// All three providers name the problem in `<Code>`.
fn error_code(body: &str) -> Option<&str> {
    let (code, _) = body.split_once("<Code>")?.1.split_once("</Code>")?;
    let is_word = code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if is_word { Some(code) } else { None }
}

/// The query of a URL may hold a token.
fn without_queries(text: &str) -> String {
    let words = text.split_whitespace();
    let words: Vec<&str> = words.filter_map(|word| word.split('?').next()).collect();
    words.join(" ").chars().take(MAX_DETAIL_CHARS).collect()
}
