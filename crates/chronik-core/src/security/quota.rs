//! Kafka's client quotas (KIP-546): their entities, validation, precedence and filters.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::error::{check_capacity, check_name};
use super::{MAX_ENTRIES, MAX_NAME_BYTES, Principal, SecurityError, named_enum};

named_enum! {
    QuotaKey "quota key" {
        ProducerByteRate 0 "producer_byte_rate",
        ConsumerByteRate 1 "consumer_byte_rate",
        RequestPercentage 2 "request_percentage",
        ControllerMutationRate 3 "controller_mutation_rate",
        /// The only key of an `ip` entity, and of no other.
        ConnectionCreationRate 4 "connection_creation_rate",
        /// The open connections of a user on one node. Kafka does not have this key.
        MaxConnections 5 "max_connections",
        /// The partitions of the topics that a user has created, in the whole cluster. Kafka does not have this key.
        MaxPartitions 6 "max_partitions",
    }
}

named_enum! {
    EntityType "quota entity type" {
        User 0 "user",
        ClientId 1 "client-id",
        Ip 2 "ip",
    }
}

/// What a quota is set for: a user, a client id, both, or an IP address. Its parts are in the order of [`EntityType`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity([Part; 3]);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Part {
    #[default]
    Absent,
    Default,
    Named(Arc<str>),
}

/// The quotas of one entity, in the order of [`QuotaKey`]. They are the bits of an `f64`, which has no `Eq`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaValues([Option<u64>; 7]);

/// Sets and removes quotas of one entity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    entity: QuotaEntity,
    values: BTreeMap<QuotaKey, Option<u64>>,
}

/// Selects entities, as DescribeClientQuotas does. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaFilter {
    /// `None` requires the part, with any name or the default.
    wanted: BTreeMap<EntityType, Option<Part>>,
    /// The entity must have no other part.
    is_strict: bool,
}

/// All quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quotas(#[serde(with = "crate::wire::as_sequence")] OrdMap<QuotaEntity, QuotaValues>);

/// The quota that applies to a client.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientQuota {
    /// Positive and finite.
    pub rate: f64,
    pub shared_by: UsageKey,
}

/// The clients whose usage counts together on a node. `None` stands for any user or any client id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UsageKey {
    pub key: QuotaKey,
    pub user: Option<Arc<str>>,
    pub client_id: Option<Arc<str>>,
}

impl EntityType {
    /// Unlike `from_str`, accepts only the spelling of the Kafka protocol.
    fn from_wire(name: &str) -> Option<EntityType> {
        Self::ALL.iter().copied().find(|known| known.name() == name)
    }
}

impl Part {
    /// An address gets its canonical spelling.
    fn new(entity_type: EntityType, name: Option<&str>) -> Part {
        let Some(name) = name else {
            return Part::Default;
        };
        match name.parse() {
            Ok(address) if entity_type == EntityType::Ip => Part::of_address(address),
            _ => Part::Named(name.into()),
        }
    }

    fn of_address(address: IpAddr) -> Part {
        Part::Named(address.to_canonical().to_string().into())
    }
}

impl QuotaEntity {
    /// Takes pairs of entity type and name; no name means the default.
    pub fn new<'a>(
        parts: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<QuotaEntity, SecurityError> {
        let mut entity = QuotaEntity::default();
        for (entity_type, name) in parts {
            let entity_type = EntityType::from_wire(entity_type).ok_or_else(EntityType::unknown)?;
            if let Some(name) = name {
                check_name(&format!("the {entity_type} of a quota"), name)?;
                if entity_type == EntityType::Ip && name.parse::<IpAddr>().is_err() {
                    let message = format!("{name:?} is not an IP address");
                    return Err(SecurityError::Invalid(message));
                }
            }
            if entity.has(entity_type) {
                let message = format!("the quota entity has more than one {entity_type}");
                return Err(SecurityError::Invalid(message));
            }
            entity.0[entity_type as usize] = Part::new(entity_type, name);
        }

        let is_client = entity.has(EntityType::User) || entity.has(EntityType::ClientId);
        if is_client == entity.has(EntityType::Ip) {
            return Err(SecurityError::invalid(
                "a quota entity is a user, a client-id, both of them, or an ip",
            ));
        }
        Ok(entity)
    }

    /// Returns pairs of entity type and name; no name means the default.
    pub fn parts(&self) -> impl Iterator<Item = (EntityType, Option<&str>)> {
        let parts = EntityType::ALL.iter().zip(&self.0);
        parts.filter_map(|(entity_type, part)| match part {
            Part::Absent => None,
            Part::Default => Some((*entity_type, None)),
            Part::Named(name) => Some((*entity_type, Some(&**name))),
        })
    }

    fn has(&self, entity_type: EntityType) -> bool {
        self.0[entity_type as usize] != Part::Absent
    }
}

/// Reads `user=alice,client-id=<default>`.
impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(
            &self
                .parts()
                .map(|(entity_type, name)| format!("{entity_type}={}", name.unwrap_or("<default>")))
                .collect::<Vec<_>>()
                .join(","),
        )
    }
}

impl QuotaValues {
    pub fn get(&self, key: QuotaKey) -> Option<f64> {
        self.0[key as usize].map(f64::from_bits)
    }

    pub fn iter(&self) -> impl Iterator<Item = (QuotaKey, f64)> {
        QuotaKey::ALL
            .iter()
            .filter_map(move |key| Some((*key, self.get(*key)?)))
    }
}

impl QuotaChange {
    /// Takes pairs of quota key and value; no value removes the quota.
    pub fn new<'a>(
        entity: QuotaEntity,
        changes: impl IntoIterator<Item = (&'a str, Option<f64>)>,
    ) -> Result<QuotaChange, SecurityError> {
        let mut values = BTreeMap::new();
        for (name, value) in changes {
            let key = match QuotaKey::ALL.iter().find(|key| key.name() == name) {
                Some(key) => *key,
                // As in Kafka, removing what is not set succeeds.
                None if value.is_none() => continue,
                None => return Err(QuotaKey::unknown()),
            };
            if let Some(value) = value {
                check_value(&entity, key, value)?;
            }
            if values.insert(key, value.map(f64::to_bits)).is_some() {
                let message = format!("{key} is changed more than once");
                return Err(SecurityError::Invalid(message));
            }
        }

        Ok(QuotaChange { entity, values })
    }

    pub fn entity(&self) -> &QuotaEntity {
        &self.entity
    }
}

fn check_value(entity: &QuotaEntity, key: QuotaKey, value: f64) -> Result<(), SecurityError> {
    let max_integer = match key {
        QuotaKey::ProducerByteRate | QuotaKey::ConsumerByteRate => Some(i64::MAX),
        QuotaKey::ConnectionCreationRate | QuotaKey::MaxConnections | QuotaKey::MaxPartitions => {
            Some(i32::MAX.into())
        }
        QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate => None,
    };
    let is_integer = |max: i64| value <= max as f64 && (value - value.round()).abs() <= 1e-6;
    let is_for_ip = key == QuotaKey::ConnectionCreationRate;
    // A client chooses its client id, so a limit by client id would bind nothing.
    let is_for_user = matches!(key, QuotaKey::MaxConnections | QuotaKey::MaxPartitions);
    let problem = match max_integer {
        _ if is_for_ip && !entity.has(EntityType::Ip) => "can be set only for an ip".to_owned(),
        _ if !is_for_ip && entity.has(EntityType::Ip) => "cannot be set for an ip".to_owned(),
        _ if is_for_user && entity.has(EntityType::ClientId) => {
            "can be set only for a user, without a client-id".to_owned()
        }
        _ if !value.is_finite() || value <= 0.0 => "must be greater than 0".to_owned(),
        Some(max) if !is_integer(max) => format!("must be a whole number up to {max}"),
        _ => return Ok(()),
    };
    Err(SecurityError::Invalid(format!("{key} {problem}")))
}

impl QuotaFilter {
    /// Takes the components of a DescribeClientQuotas request: entity type, match type and name.
    pub fn from_wire<'a>(
        components: impl IntoIterator<Item = (&'a str, i8, Option<&'a str>)>,
        is_strict: bool,
    ) -> Result<QuotaFilter, SecurityError> {
        let mut wanted = BTreeMap::new();
        for (entity_type, match_type, name) in components {
            let entity_type = match EntityType::from_wire(entity_type) {
                Some(entity_type) => entity_type,
                None if entity_type.is_empty() => return Err(EntityType::unknown()),
                None => return Err(SecurityError::UnsupportedEntityType),
            };
            let part = match (match_type, name) {
                (0, Some(_)) | (1, None) => Some(Part::new(entity_type, name)),
                (2, None) => None,
                _ => {
                    return Err(SecurityError::invalid(
                        "the match type must be 0 (exact) with a name, or 1 (default) or 2 (any) without one",
                    ));
                }
            };

            if wanted.insert(entity_type, part).is_some() {
                let message = format!("the filter has more than one {entity_type}");
                return Err(SecurityError::Invalid(message));
            }
        }

        if wanted.contains_key(&EntityType::Ip) && wanted.len() > 1 {
            return Err(SecurityError::invalid(
                "a filter cannot combine ip with user or client-id",
            ));
        }
        Ok(QuotaFilter { wanted, is_strict })
    }

    pub fn matches(&self, entity: &QuotaEntity) -> bool {
        let mut parts = EntityType::ALL.iter().zip(&entity.0);
        parts.all(|(entity_type, part)| match self.wanted.get(entity_type) {
            Some(Some(wanted)) => part == wanted,
            Some(None) => *part != Part::Absent,
            None => !self.is_strict || *part == Part::Absent,
        })
    }
}

impl Quotas {
    /// The number of entities.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &QuotaValues)> {
        self.0.iter()
    }

    /// Returns the most specific quota with this key. The user counts before the client id; of each, its name counts
    /// before the default, and the default before an entity without that part.
    ///
    /// It allocates unless there is no quota at all, so a connection keeps the result until the version changes.
    pub fn client_quota(
        &self,
        key: QuotaKey,
        principal: &Principal,
        client_id: &str,
    ) -> Option<ClientQuota> {
        if self.is_empty() {
            return None;
        }

        // Bounds the size of a usage key. What is cut remains too long to be the name of an entity.
        let bounded = |name: &str| -> Arc<str> {
            name[..name.floor_char_boundary(MAX_NAME_BYTES + 4)].into()
        };
        let user = bounded(principal.name());
        let client_id = bounded(client_id);
        let parts = |name: &Arc<str>| [Part::Named(name.clone()), Part::Default, Part::Absent];
        for user_part in parts(&user) {
            for client_part in parts(&client_id) {
                let entity = QuotaEntity([user_part.clone(), client_part, Part::Absent]);
                if let Some(rate) = self.rate(&entity, key) {
                    let shared_by = UsageKey {
                        key,
                        user: entity.has(EntityType::User).then_some(user),
                        client_id: entity.has(EntityType::ClientId).then_some(client_id),
                    };
                    return Some(ClientQuota { rate, shared_by });
                }
            }
        }

        None
    }

    /// Returns a user's `max_connections` or `max_partitions`: its own, or else that of the default user.
    pub fn user_limit(&self, key: QuotaKey, principal: &Principal) -> Option<usize> {
        let quota = self.client_quota(key, principal, "")?;
        Some(quota.rate.round() as usize)
    }

    /// Returns the connections per second that an address may open. Each address has its own usage.
    pub fn connection_rate(&self, address: IpAddr) -> Option<f64> {
        if self.is_empty() {
            return None;
        }
        let parts = [Part::of_address(address), Part::Default];
        parts.into_iter().find_map(|part| {
            let entity = QuotaEntity([Part::Absent, Part::Absent, part]);
            self.rate(&entity, QuotaKey::ConnectionCreationRate)
        })
    }

    /// Returns whether anything changed.
    pub(super) fn apply(&mut self, change: QuotaChange) -> Result<bool, SecurityError> {
        let before = self.0.get(&change.entity).copied();
        let mut after = before.unwrap_or_default();
        for (key, value) in change.values {
            after.0[key as usize] = value;
        }

        if after == QuotaValues::default() {
            return Ok(self.0.remove(&change.entity).is_some());
        }

        if before.is_none() {
            check_capacity("quota entities", self.len(), MAX_ENTRIES)?;
        }
        self.0.insert(change.entity, after);
        Ok(before != Some(after))
    }

    /// Adds the entities of a backup that have no quota here.
    pub(super) fn add_missing(&mut self, backup: &Quotas) -> Result<(), SecurityError> {
        for (entity, values) in backup.iter() {
            if !self.0.contains_key(entity) {
                check_capacity("quota entities", self.len(), MAX_ENTRIES)?;
                self.0.insert(entity.clone(), *values);
            }
        }
        Ok(())
    }

    fn rate(&self, entity: &QuotaEntity, key: QuotaKey) -> Option<f64> {
        self.0.get(entity)?.get(key)
    }
}
