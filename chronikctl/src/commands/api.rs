//! `chronikctl api`: one call to the HTTP/JSON admin API, for data that no command shows yet.

use bytes::Bytes;
use chronik_admin::client::Client;
use chronik_admin::{CheckCode, Impact, Method, Override};
use serde_json::{Map, Value};

use crate::args::{Consent, override_flags};
use crate::change::data_loss::{self, Affected};
use crate::change::{self, Change, Plan, Target};
use crate::cluster::admin;
use crate::cluster::configs::Resource;
use crate::exit::{Failure, Verdict};
use crate::output::{Report, print_bytes};
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(args = override_flags(&[Override::AcceptDataLoss]))]
pub(crate) struct Args {
    /// HTTP method: get reads, post changes
    #[arg(value_enum)]
    verb: Verb,
    /// A path, as in raft/status or /openapi.json
    path: String,
    /// Request fields
    #[arg(value_name = "NAME=VALUE")]
    fields: Vec<String>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Verb {
    Get,
    Post,
}

pub(crate) async fn run(session: &Session, args: &Args) -> Result<Verdict, Failure> {
    let path = if args.path.starts_with('/') {
        args.path.clone()
    } else {
        format!("/v1/{}", args.path)
    };
    let method = Method::at(&path);
    if method.is_some_and(|method| method.takes_secret) {
        return Err(Failure::usage(
            "this request contains a password, which must not be on a command line; see `chronikctl user --help`",
        ));
    }

    let fields = args.fields.iter().map(|field| {
        let pair = field.split_once('=');
        pair.ok_or_else(|| Failure::usage(format!("{field:?} is not in the form NAME=VALUE")))
    });
    let fields: Vec<(&str, &str)> = fields.collect::<Result<_, _>>()?;
    if args.verb == Verb::Get {
        let target = format!("{path}?{}", query(&fields));
        return call(session, "GET", &target, "").await;
    }

    let body = object(&fields);
    let is_read_only = method.is_some_and(|method| method.impact == Impact::Read);
    if is_read_only || body["dry_run"] == true {
        call(session, "POST", &path, &body.to_string()).await
    } else {
        change(session, args, &path, method, body).await
    }
}

/// Sends a mutating request, with the same confirmation as every other change.
async fn change(
    session: &Session,
    args: &Args,
    path: &str,
    method: Option<&Method>,
    mut body: Value,
) -> Result<Verdict, Failure> {
    let (client, view) = admin::view(session).await?;
    let mut plan = Plan::new(session, &view.cluster_id, format!("post {path}"));
    plan.change(match method {
        Some(method) => method.summary.to_owned(),
        None => "unknown route: its effect cannot be shown".to_owned(),
    });
    plan.changes.extend(args.fields.iter().cloned());
    Box::pin(check_data_loss(session, &mut plan, path, &body)).await;

    let takes = |field: &str| {
        let request = method.map(|method| (method.request)());
        request.is_some_and(|request| !request.to_value()["properties"][field].is_null())
    };
    if takes("expect") && body["expect"]["cluster_id"].is_null() {
        body["expect"]["cluster_id"] = view.cluster_id.as_str().into();
    }
    if takes("request_id") && body["request_id"].is_null() {
        body["request_id"] = plan.request_id.as_str().into();
    }

    let act = async {
        // Send once, to one node: a retry on another node might repeat the change. Reconnect, because the connection
        // may have gone stale during the confirmation prompt.
        let client = session.connect(client.address()).await?;
        let verdict = show(path, client.http("POST", path, body.to_string()).await?);
        Ok(Report {
            verdict,
            ..Report::default()
        })
    };
    let report = change::execute(session, &args.consent, plan, act).await?;
    if args.consent.dry_run {
        session.settings.printer.report(&report)?;
    }

    Ok(report.verdict)
}

/// Adds the check that the verbs for these requests make. The plan has no writes, because their earlier values are unknown.
async fn check_data_loss(session: &Session, plan: &mut Plan, path: &str, body: &Value) {
    match path.split(['?', '#']).next() {
        Some("/v1/configs/alter") => {
            data_loss::check(session, plan, &list_config_writes(body), Affected::new()).await;
        }
        Some("/v1/restores/resume-retention") => {
            let message = "it is unknown how many records the retention will permanently delete; `chronikctl backup resume-retention` counts them";
            plan.check(CheckCode::DataLoss, false, message);
        }
        _ => {}
    }
}

fn list_config_writes(body: &Value) -> Vec<Change> {
    let write = |name: &str, value: Option<&str>| {
        let topic = body["topic"].as_str().unwrap_or_default();
        let target = Target::Config {
            resource: Resource::Topic(topic.to_owned()),
            name: name.to_owned(),
        };
        Change::new(target, change::Value::Absent, value)
    };

    // The node rejects a value or a name that is not a string.
    let mut writes = Vec::new();
    for (name, value) in body["set"].as_object().into_iter().flatten() {
        writes.push(write(name, value.as_str()));
    }
    for name in body["reset"].as_array().into_iter().flatten() {
        writes.push(write(name.as_str().unwrap_or_default(), None));
    }
    writes
}

/// Prints the API's response unchanged.
async fn call(
    session: &Session,
    verb: &'static str,
    target: &str,
    body: &str,
) -> Result<Verdict, Failure> {
    let call = |client: Client| async move { client.http(verb, target, body.to_owned()).await };
    let (_, response) = session.query(call).await?;
    Ok(show(target, response))
}

fn show(target: &str, (status, response): (u16, Bytes)) -> Verdict {
    // A closed pipe is not an error: the reader has read all it wants.
    _ = print_bytes(&response);
    let path = target.split('?').next().unwrap_or_default();
    match status {
        200..300 => Verdict::Yes,
        503 if Method::at(path).is_none() => Verdict::No,
        _ => Verdict::SomeFailed,
    }
}

/// Builds a query string, percent-encoding all but unreserved characters.
fn query(fields: &[(&str, &str)]) -> String {
    let escaped = |text: &str| -> String {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
        let encode_byte = |byte: u8| {
            if plain(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        text.bytes().map(encode_byte).collect()
    };

    let pairs = fields.iter();
    let pairs: Vec<String> = pairs
        .map(|(name, value)| format!("{}={}", escaped(name), escaped(value)))
        .collect();
    pairs.join("&")
}

/// Builds a request body: values that parse as JSON are JSON, all others are strings; a dot in a name addresses a
/// nested field.
fn object(fields: &[(&str, &str)]) -> Value {
    let mut body = Value::Object(Map::new());
    for (name, text) in fields {
        let value = serde_json::from_str(text).unwrap_or_else(|_| Value::from(*text));
        let mut place = &mut body;
        for part in name.split('.') {
            place = &mut place[part];
        }
        *place = value;
    }
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_become_a_query_or_a_body() {
        let fields = [
            ("group", "orders/0"),
            ("expect.term", "7"),
            ("dry_run", "true"),
        ];
        assert_eq!(query(&fields[..1]), "group=orders%2F0");
        let expected =
            serde_json::json!({"group": "orders/0", "expect": {"term": 7}, "dry_run": true});
        assert_eq!(object(&fields), expected);
    }
}
