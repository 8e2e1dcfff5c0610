//! The handle against a local directory, and against a server that sends prepared responses.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use chronik_core::ids::HistoryId;
use object_store::aws::AmazonS3ConfigKey;
use proptest::prelude::*;

use super::client::parse_credentials;
use super::*;
use crate::config::ServerUrl;

const SECRET: &str = "very-secret";

fn keys(bucket: &Bucket, prefix: &str) -> Vec<String> {
    let objects = bucket.list(prefix).wait().expect("listed");
    objects.into_iter().map(|object| object.key).collect()
}

/// An S3 bucket at `listener`, with its credentials in `dir`.
fn s3(listener: &TcpListener, dir: &Path, timeout: Duration) -> Bucket {
    let file = dir.join("credentials");
    let text = format!("[default]\naws_access_key_id = id\naws_secret_access_key = {SECRET}\n");
    std::fs::write(&file, text).expect("written");
    let address = listener.local_addr().expect("bound");
    let settings = ObjectStore {
        endpoint: Some(ServerUrl(format!("http://{address}"))),
        credentials_file: Some(file),
        request_timeout: timeout,
        retries: 0,
        ..Config::default().object_store
    };
    let url = "s3://logs/prod".parse().expect("valid");
    Bucket::at(url, &settings, Arc::default())
}

/// Returns the error of a request without a body, to which the server sends `response`.
fn error_of<T: fmt::Debug>(response: &str, request: fn(&Bucket) -> Request<T>) -> BucketError {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let dir = tempfile::tempdir().expect("a directory");
    let request = request(&s3(&listener, dir.path(), Duration::from_secs(60)));
    let response = response.to_owned();
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().expect("accepted");
        let mut lines = BufReader::new(&stream).lines();
        assert!(lines.any(|line| line.expect("a header").is_empty()));
        (&stream).write_all(response.as_bytes()).expect("sent");
    });
    request.wait().expect_err("the request fails")
}

fn refusal(status: &str, code: &str) -> String {
    let body = format!("<Error><Code>{code}</Code><Token>{SECRET}</Token></Error>");
    let length = body.len();
    format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}")
}

#[tokio::test]
async fn a_directory_that_has_gone_is_not_taken_for_the_bucket() {
    let dir = tempfile::tempdir().expect("a directory");
    let mounted = dir.path().join("bucket");
    let away = dir.path().join("away");
    let bucket = Bucket::directory(&mounted);
    assert_eq!(bucket.check_marker(None).await, Ok(()));

    bucket.put_marker(7).await.expect("stored");
    assert_eq!(bucket.check_marker(Some(7)).await, Ok(()));
    std::fs::rename(&mounted, &away).expect("renamed");
    let gone = bucket.check_marker(Some(7)).await;
    assert!(matches!(gone, Err(BucketError::NoBucket(_))), "{gone:?}");
    std::fs::rename(&away, &mounted).expect("renamed");
    assert_eq!(bucket.check_marker(Some(7)).await, Ok(()));
}

#[test]
fn a_directory_stores_lists_and_deletes_objects() {
    let dir = tempfile::tempdir().expect("a directory");
    let bucket = Bucket::directory(&dir.path().join("not there/yet"));
    assert!(keys(&bucket, "").is_empty());
    for key in ["a/10/x", "a/1/y", "a/1/x"] {
        let put = bucket.put(key, Bytes::from_static(b"0123456789"));
        put.wait().expect("stored");
    }

    assert_eq!(keys(&bucket, "a/1"), ["a/1/x", "a/1/y"]);
    assert_eq!(bucket.list_dirs("a").wait().expect("listed"), ["1", "10"]);
    assert_eq!(bucket.get("a/1/x", 2..5).wait().expect("read"), "234");
    for range in [5..11, 10..11] {
        let beyond = bucket.get("a/1/x", range).wait();
        assert!(
            matches!(beyond, Err(BucketError::OutOfRange(_))),
            "{beyond:?}"
        );
    }

    for _ in 0..2 {
        bucket.delete("a/1/x").wait().expect("deleted");
    }
    let missing = bucket.get("a/1/x", 0..1).wait();
    assert!(matches!(missing, Err(BucketError::NotFound(_))));
    assert_eq!(keys(&bucket, ""), ["a/1/y", "a/10/x"]);

    let bytes = &bucket.shared.metrics.bucket.bytes;
    assert_eq!(bytes.at(Direction::Out).get(), 30);
    assert_eq!(bytes.at(Direction::In).get(), 3);
}

#[tokio::test]
async fn keys_outside_the_prefix_and_huge_ranges_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let bucket = Bucket::directory(&dir.path().join("bucket"));
    let outside = bucket.put("../x", Bytes::new()).await;
    assert!(matches!(outside, Err(BucketError::Invalid(_))));
    let huge = bucket.get("x", 0..u64::MAX).await;
    assert!(matches!(huge, Err(BucketError::Invalid(_))));
}

#[test]
fn a_cluster_reads_the_prefix_of_another_and_cannot_change_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = Config::default();
    config.object_store.url = Some(BucketUrl::directory(dir.path()));
    let [first, second] = [1, 2].map(|history| {
        let cluster = move || ClusterHistory {
            cluster_id: "same".into(),
            history_id: HistoryId([history; 16]),
        };
        Bucket::of_cluster(&config, cluster, Arc::default())
    });
    first.put("a/x", "1".into()).wait().expect("stored");

    assert!(keys(&second, "").is_empty());
    second.delete("a/x").wait().expect("it does not exist");
    let escaping = format!("../{}/a/x", HistoryId([1; 16]));
    assert!(second.delete(&escaping).wait().is_err());

    let view = second.view(&first.address());
    assert!(view.put("a/x", "2".into()).wait().is_err());
    assert!(view.delete("a/x").wait().is_err());
    assert_eq!(keys(&view, ""), ["a/x"]);
    assert_eq!(view.get("a/x", 0..1).wait().expect("read"), "1");
}

#[test]
fn refusals_name_their_cause_and_no_secret() {
    let get = |bucket: &Bucket| bucket.get("x", 0..4);
    let list = |bucket: &Bucket| bucket.list("");
    let denied = refusal("403 Forbidden", "SignatureDoesNotMatch");
    let no_bucket = refusal("404 Not Found", "NoSuchBucket");
    let errors = [
        error_of(&denied, get),
        error_of(&denied, list),
        error_of(&no_bucket, get),
        error_of(&no_bucket, list),
        error_of(&refusal("404 Not Found", "NoSuchKey"), get),
        error_of(&refusal("503 Service Unavailable", "SlowDown"), get),
    ];

    let is_classified = matches!(
        errors,
        [
            BucketError::Denied(_),
            BucketError::Denied(_),
            BucketError::NoBucket(_),
            BucketError::NoBucket(_),
            BucketError::NotFound(_),
            BucketError::Unavailable(_),
        ]
    );

    let text = format!("{errors:?}");
    assert!(is_classified && !text.contains(SECRET), "{text}");
    assert!(
        text.contains("403 Forbidden SignatureDoesNotMatch"),
        "{text}"
    );
}

#[test]
fn a_body_of_another_length_is_never_returned() {
    for (length, body) in [(4, "ab"), (2, "ab"), (6, "abcdef")] {
        let response = format!(
            "HTTP/1.1 206 Partial Content\r\ncontent-range: bytes 0-3/9\r\netag: \"1\"\r\n\
             last-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        let error = error_of(&response, |bucket| bucket.get("x", 0..4));
        assert!(matches!(error, BucketError::Unavailable(_)), "{error:?}");
    }
}

#[test]
fn a_request_to_a_silent_server_ends() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let dir = tempfile::tempdir().expect("a directory");
    let bucket = s3(&listener, dir.path(), Duration::from_millis(100));
    let error = bucket.list("x").wait().expect_err("no response");
    assert!(error.to_string().contains("request_timeout"), "{error}");
}

#[test]
fn a_credentials_file_has_one_profile_and_is_never_quoted() {
    let parse = parse_credentials::<AmazonS3ConfigKey>;
    let pairs = parse("# keys\nAWS_ACCESS_KEY_ID=a=\n[other]\naws_access_key_id = b\n");
    let expected = vec![(AmazonS3ConfigKey::AccessKeyId, "a=".to_owned())];
    assert_eq!(pairs, Ok(expected));
    let error = parse(SECRET).expect_err("no key");
    assert!(error.contains("line 1") && !error.contains(SECRET));
}

proptest! {
    #[test]
    fn any_response_or_file_is_parsed_without_a_panic(status in ".{0,6}", body in "(<Code>|</Code>|=|\n|.){0,20}") {
        let source = format!("non-2xx status code: {status}: {body}").into();
        let error = object_store::Error::Generic { store: "S3", source };
        _ = error::classify(&BucketUrl::directory(Path::new("/a")), &error);
        _ = parse_credentials::<AmazonS3ConfigKey>(&body);
    }
}
