//! The rows of the Access tab: users, ACLs and quotas, by principal.

use std::collections::BTreeMap;

use chronik_admin::v1::{Acl, Quota, User};

use crate::output::Tone;
use crate::tui::data::Detail;
use crate::tui::grid::{Cell, Grid, Row};
use crate::tui::state::State;
use crate::views::access::format_quota;

/// One fact about a principal.
struct Entry {
    principal: String,
    kind: Cell,
    /// The resource of an ACL, or the clients that a quota applies to.
    target: String,
    text: String,
}

pub(super) fn list_principals(state: &State) -> Grid {
    let mut grid = Grid::new(&["principal", "kind", "on", "what"]);
    let Some(Detail::Access(access)) = state.detail() else {
        return grid;
    };

    let users = access.users.iter().flat_map(|list| &list.users);
    let quotas = access.quotas.iter().flat_map(|list| &list.quotas);
    let mut entries: Vec<Entry> = users.map(describe_user).collect();
    entries.extend(
        access
            .acls
            .iter()
            .flat_map(|list| describe_acls(&list.acls)),
    );
    entries.extend(quotas.map(describe_quota));
    entries.sort_by(|first, second| first.principal.cmp(&second.principal));

    let mut previous = String::new();
    for entry in entries {
        let tone = if entry.principal == previous {
            Tone::Dim
        } else {
            Tone::Strong
        };
        let id = format!("{} {} {}", entry.principal, entry.kind.text, entry.target);
        let cells = vec![
            Cell::text(&entry.principal).toned(tone),
            entry.kind,
            Cell::text(entry.target),
            Cell::text(entry.text),
        ];
        grid.rows.push(Row::new(id, cells));
        previous = entry.principal;
    }
    grid
}

/// Says which lists are missing and why, since a missing list is not an empty one.
pub(crate) fn describe_gaps(state: &State) -> Vec<(Tone, String)> {
    let Some(Detail::Access(access)) = state.detail() else {
        return Vec::new();
    };

    let failures = [
        ("ACLs", access.acls.as_ref().err()),
        ("Users", access.users.as_ref().err()),
        ("Quotas", access.quotas.as_ref().err()),
    ];
    let mut lines: Vec<_> = failures
        .into_iter()
        .filter_map(|(list, why)| Some((Tone::Warn, format!("{list} are not shown: {}", why?))))
        .collect();

    if let Ok(list) = &access.acls
        && matches!(list.authorization_mode.as_str(), "off" | "audit")
    {
        let mode = &list.authorization_mode;
        lines.push((
            Tone::Warn,
            format!("ACLs are not enforced: the authorization mode is {mode}"),
        ));
    }
    lines
}

fn describe_user(user: &User) -> Entry {
    let mut facts: Vec<String> = user
        .credentials
        .iter()
        .map(|credential| credential.mechanism.clone())
        .collect();
    facts.extend(user.role.iter().map(|role| format!("role {role}")));
    Entry {
        principal: format!("User:{}", user.name),
        kind: Cell::text("login").toned(Tone::Dim),
        target: String::new(),
        text: facts.join(", "),
    }
}

/// The ACLs that differ only in their operation share an entry.
fn describe_acls(acls: &[Acl]) -> Vec<Entry> {
    let mut operations: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for acl in acls {
        let key = (&acl.principal, describe_resource(acl), &acl.permission);
        operations.entry(key).or_default().push(&acl.operation);
    }

    let entries = operations
        .into_iter()
        .map(|((principal, target, permission), operations)| {
            let tone = if permission == "deny" {
                Tone::Warn
            } else {
                Tone::Accent
            };
            Entry {
                principal: principal.clone(),
                kind: Cell::text(permission).toned(tone),
                target,
                text: operations.join(", "),
            }
        });
    entries.collect()
}

fn describe_resource(acl: &Acl) -> String {
    let mut text = format!("{} {}", acl.resource_type, acl.resource_name);
    if acl.pattern_type == "prefixed" {
        text.push_str(" (prefix)");
    }
    if acl.host != "*" {
        text.push_str(&format!(" from {}", acl.host));
    }
    text
}

fn describe_quota(quota: &Quota) -> Entry {
    let mut principal = "any user".to_owned();
    let mut targets = Vec::new();
    for part in &quota.entity {
        let name = part.name.as_deref().unwrap_or("<default>");
        if part.entity_type == "user" {
            principal = format!("User:{name}");
        } else {
            targets.push(format!("{} {name}", part.entity_type));
        }
    }

    let mut limits: Vec<String> = quota
        .values
        .iter()
        .map(|(key, limit)| format!("{key} {}", format_quota(key, Some(*limit))))
        .collect();
    limits.sort();

    Entry {
        principal,
        kind: Cell::text("quota").toned(Tone::Dim),
        target: targets.join(", "),
        text: limits.join(", "),
    }
}
