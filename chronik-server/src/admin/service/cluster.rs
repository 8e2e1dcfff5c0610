//! The `Cluster` service: the cluster view and health, assembled from the members' reports, and the event stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_admin::AdminError;
use chronik_admin::v1::*;
use futures_util::Stream;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::admin::events::{EventLog, PeerState};
use crate::admin::fanout::{Fanout, reports_of};
use crate::admin::health::{self, Reports};
use crate::admin::{names, statistics};
use crate::broker::Broker;
use crate::clock;
use crate::limits;
use crate::peer::Peers;

pub(in crate::admin) struct ClusterService {
    fanout: Arc<Fanout>,
    broker: Broker,
    peers: Peers,
    events: EventLog,
}

impl ClusterService {
    pub(super) fn new(fanout: Arc<Fanout>, broker: Broker, peers: Peers, events: EventLog) -> Self {
        ClusterService {
            fanout,
            broker,
            peers,
            events,
        }
    }

    pub(in crate::admin) async fn view(
        &self,
        _: ClusterViewRequest,
    ) -> Result<ClusterView, AdminError> {
        self.assemble_view(&HealthRequest::default()).await
    }

    pub(in crate::admin) async fn health(
        &self,
        request: HealthRequest,
    ) -> Result<Health, AdminError> {
        let view = self.assemble_view(&request).await?;
        Ok(view.health.expect("a cluster view includes the health"))
    }

    pub(super) fn events(
        &self,
        request: &EventsRequest,
    ) -> impl Stream<Item = ClusterEvent> + Send + use<> {
        self.events.observe(&self.broker, None);
        self.events.subscribe(request)
    }

    /// Polls for events, and for changed admin addresses, until the node stops.
    pub(super) async fn monitor(&self, mut stopping: watch::Receiver<bool>) {
        let mut ticks = tokio::time::interval(limits::EVENTS_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return,
                _ = ticks.tick() => {}
            }

            let liveness = match self.broker.view().catalog.nodes.len() {
                // There are no other nodes to observe.
                1 => Ok(Vec::new()),
                _ => self.fanout.liveness().await,
            };
            if let Ok(liveness) = liveness {
                let peers = PeerState::new(&liveness, self.peers.open_breakers());
                self.events.observe(&self.broker, Some(peers));
                tokio::select! {
                    _ = stopping.wait_for(|stopping| *stopping) => return,
                    () = self.fanout.refresh_endpoints(&liveness) => {}
                }
            }
        }
    }

    async fn assemble_view(&self, request: &HealthRequest) -> Result<ClusterView, AdminError> {
        let responses = self.fanout.collect_reports().await?;
        let reports = reports_of(&responses);
        let view = self.broker.view();
        let catalog = &view.catalog;
        let assignments = names::assignments(catalog);
        let min_isr = self.broker.settings().min_insync_replicas;
        let mut groups = health::assess_groups(&assignments, &reports, request.max_lag_entries);
        health::apply_min_insync_replicas(&mut groups, catalog, min_isr);
        let unreachable_ms = self.unreachable_ms(&reports);
        let nodes = responses.iter().map(|(node, response)| {
            let member = catalog.nodes.get(node);
            let report = response.result.as_ref().ok();
            let listeners = member.iter().flat_map(|member| member.kafka_listeners());
            let listeners = listeners.map(|listener| KafkaListener {
                address: format!("{}:{}", listener.host, listener.port),
                protocol: listener.protocol.to_string(),
                name: listener.name,
            });
            let kafka_listeners: Vec<KafkaListener> = listeners.collect();

            NodeRow {
                node_id: node.0,
                reachable: report.is_some(),
                error: response.result.as_ref().err().cloned(),
                unreachable_ms: unreachable_ms.get(&node.0).copied(),
                response_time_ms: report.map(|_| response.elapsed.as_millis() as u64),
                kafka_address: kafka_listeners
                    .first()
                    .map(|listener| listener.address.clone())
                    .unwrap_or_default(),
                kafka_listeners,
                peer_address: member
                    .map(|member| member.peer_address.clone())
                    .unwrap_or_default(),
                status: report.and_then(|report| report.status.clone()),
                last_admin_address: match report {
                    Some(_) => None,
                    None => self.fanout.admin_address_of(*node),
                },
                drained: catalog.drained.contains(node),
                maintenance_ms: catalog
                    .maintenance
                    .iter()
                    .find(|mark| mark.node == *node)
                    .map(|mark| {
                        clock::wall_ms()
                            .saturating_sub(mark.since_ms)
                            .max(0)
                            .unsigned_abs()
                    }),
            }
        });
        let nodes: Vec<NodeRow> = nodes.collect();
        let cluster_id = catalog.cluster_id.to_string();
        let mut health = health::assess_cluster(request, &cluster_id, &nodes, &groups);
        health::check_replication(catalog, &mut health);
        health
            .warnings
            .extend(health::check_min_insync_replicas(catalog, min_isr));
        health.warnings.extend(health::check_zones(&view));
        health::check_bucket(&reports, catalog, &mut health);
        health::check_tiering(&nodes, &mut health);
        health.warnings.extend(health::check_deletions(&nodes));
        health.warnings.extend(health::check_erasure(&reports));
        health.warnings.extend(health::check_pools(&nodes));
        health.warnings.extend(health::check_restores(catalog));
        health
            .warnings
            .extend(health::check_feature_level(catalog, &reports));
        health::check_advertised(&nodes, &mut health);
        health
            .warnings
            .extend(health::find_discarded_replicas(&nodes));

        let metadata = groups.first();
        let has_metadata_leader = metadata.is_some_and(|group| group.leader.is_some());
        if let Some(reason) =
            health::check_other_clusters(catalog, &nodes, &reports, has_metadata_leader)
        {
            health.healthy = false;
            health.reasons.insert(0, reason);
        }

        Ok(ClusterView {
            cluster_id,
            history_id: names::history_id(catalog),
            queried_node: self.fanout.local_id().0,
            catalog_version: catalog.version,
            metadata_leader: metadata.and_then(|group| {
                Some(Leader {
                    node_id: group.leader,
                    term: group.term?,
                })
            }),
            topics: catalog.topics.len() as u64,
            partitions: catalog.partition_count() as u64,
            nodes,
            health: Some(health),
            worst_lag: health::worst_lag(&groups),
            partition_counts: Some(statistics::count_partitions(&view, min_isr, |_, _, _| true)),
        })
    }

    /// Returns for how long this node has considered each unreachable node dead.
    fn unreachable_ms(&self, reports: &Reports<'_>) -> BTreeMap<u64, u64> {
        let local = reports.get(&self.fanout.local_id());
        let status = local.and_then(|report| report.ok()?.status.as_ref());
        let peers = status.into_iter().flat_map(|status| &status.peers);
        peers
            .filter(|peer| !peer.alive)
            .filter_map(|peer| Some((peer.node_id, peer.since_ms?)))
            .collect()
    }
}
