//! Has the steady node verify the backups that the cluster's schedule creates, and sees them expire.

use serde_json::{Value, json};

use super::{Activity, Aging, Failure};
use crate::cluster::admin::integer;

pub(super) fn verify_backups(aging: &Aging) -> Result<(), Failure> {
    let mut known: Vec<i64> = Vec::new();

    aging.repeat_rounds(aging.spec.round.0, |_| {
        let listed = aging.retry("list the backups", || list_backups(aging))?;
        let expired = known.iter().filter(|id| !listed.contains(id)).count();
        aging.count(Activity::BackupsExpired, expired as u64);

        if let Some(newest) = listed.last()
            && !known.contains(newest)
        {
            verify_backup(aging, *newest)?;
        }
        known = listed;
        Ok(())
    })
}

fn verify_backup(aging: &Aging, id: i64) -> Result<(), Failure> {
    let mut request = json!({ "backup_id": id });
    let mut checked_objects = 0;
    loop {
        let page = aging.retry(&format!("verify backup {id}"), || {
            let page = call_admin(aging, "/v1/backup/verify", Some(&request));
            // A backup that has expired meanwhile may lack any of its objects.
            if !list_backups(aging)?.contains(&id) {
                return Ok(None);
            }
            page.map(Some)
        })?;
        let Some(page) = page else {
            return Ok(());
        };

        if let Some(damage) = page["damage"].get(0) {
            return Err(Failure::WrongData(format!(
                "backup {id} is damaged: {damage}"
            )));
        }
        checked_objects += integer(&page["checked_objects"]).unwrap_or(0);
        if page["next"].is_null() {
            break;
        }
        request["position"] = page["next"].clone();
    }

    // The first backup may be older than the first record.
    if checked_objects > 0 {
        aging.count(Activity::BackupsVerified, 1);
    }
    Ok(())
}

/// Returns the ids of the complete backups, oldest first.
fn list_backups(aging: &Aging) -> Result<Vec<i64>, String> {
    let list = call_admin(aging, "/v1/backup/list", None)?;
    let backups = list["backups"].as_array().into_iter().flatten();
    Ok(backups
        .filter_map(|backup| integer(&backup["backup_id"]))
        .collect())
}

/// Sends a `POST` if there is a body, and otherwise a `GET`.
fn call_admin(aging: &Aging, path: &str, body: Option<&Value>) -> Result<Value, String> {
    let admin = &aging.admin_endpoints[0];
    let client = admin
        .http_client(aging.request_timeout / 2)
        .map_err(|error| error.to_string())?;
    let request = match body {
        Some(body) => client
            .post(admin.url(path))
            .header("content-type", "application/json")
            .body(body.to_string()),
        None => client.get(admin.url(path)),
    };

    let response = request.send().map_err(|error| error.to_string())?;
    let status = response.status();
    let text = response.text().map_err(|error| error.to_string())?;
    if !status.is_success() {
        return Err(format!("{status}: {text}"));
    }
    serde_json::from_str(&text).map_err(|error| error.to_string())
}
