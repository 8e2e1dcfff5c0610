//! Polls what only one page shows: a topic's settings, producers, a node's last minute, and who may do what.

use std::rc::Rc;
use std::time::{Duration, Instant};

use chronik_admin::v1::AclFilter;
use tokio::sync::mpsc::Sender;
use tokio::sync::watch;
use tokio::time::timeout;

use super::data::{Access, Detail, Subject, Update};
use super::focus::Focus;
use super::state::Event;
use crate::cluster::{PartitionSet, Why, access, admin, configs, transactions};
use crate::exit::Failure;
use crate::kafka::Kafka;
use crate::session::Session;

/// Loads details, over connections that it keeps.
pub(super) struct DetailLoader<'a> {
    session: &'a Session,
    kafka: Option<Kafka>,
    /// A part of the last subject was denied, or is not offered.
    was_refused: bool,
}

const INTERVAL: Duration = Duration::from_secs(3);
const ACCESS_INTERVAL: Duration = Duration::from_secs(30);
/// As in the poller, a denied request is repeated rarely so that it does not fill the audit log, and a slow one is
/// followed by a longer pause.
const REFUSED_INTERVAL: Duration = Duration::from_secs(300);
const PAUSE_FACTOR: u32 = 10;
const NODE_WINDOW_MS: u64 = 60_000;

pub(super) async fn poll_details(
    session: Rc<Session>,
    mut focus: watch::Receiver<Focus>,
    out: Sender<Event>,
) {
    let mut loader = DetailLoader::new(&session);
    loop {
        let Focus {
            subject,
            written,
            interval,
            ..
        } = focus.borrow_and_update().clone();
        let mut pause = interval.max(INTERVAL);
        if let Some(subject) = subject {
            let started = Instant::now();
            let outcome = Box::pin(loader.load(&subject, &written)).await;
            if loader.was_refused {
                pause = REFUSED_INTERVAL;
            } else if subject == Subject::Access {
                pause = ACCESS_INTERVAL;
            } else if outcome.is_ok() {
                pause = pause.max(started.elapsed() * PAUSE_FACTOR);
            }
            _ = out
                .send(Event::Update(Update::Detail(subject, outcome)))
                .await;
        }

        if let Ok(Err(_closed)) = timeout(pause, focus.changed()).await {
            return;
        }
    }
}

impl<'a> DetailLoader<'a> {
    pub(super) fn new(session: &'a Session) -> Self {
        DetailLoader {
            session,
            kafka: None,
            was_refused: false,
        }
    }

    pub(super) async fn load(
        &mut self,
        subject: &Subject,
        written: &PartitionSet,
    ) -> Result<Detail, String> {
        self.was_refused = false;
        let outcome = self.request(subject, written).await;
        outcome.map_err(|failure| self.note_failure(failure))
    }

    async fn request(
        &mut self,
        subject: &Subject,
        written: &PartitionSet,
    ) -> Result<Detail, Failure> {
        Ok(match subject {
            Subject::Settings(topic) => {
                Detail::Settings(configs::topic_settings(self.connect().await?, topic).await?)
            }
            Subject::Producers(_) if written.is_empty() => Detail::Producers(Vec::new()),
            Subject::Producers(_) => {
                Detail::Producers(transactions::producers_in(self.connect().await?, written).await?)
            }
            Subject::Node(id) => {
                Detail::Node(admin::node_samples(self.session, *id, NODE_WINDOW_MS).await?)
            }
            Subject::Access => Detail::Access(Box::pin(self.request_access()).await),
        })
    }

    async fn request_access(&mut self) -> Access {
        let acls = access::acls(self.session, &[AclFilter::default()]).await;
        let users = access::users(self.session).await;
        let quotas = access::quotas(self.session).await;
        Access {
            acls: acls
                .map(|(_, list)| list)
                .map_err(|failure| self.note_failure(failure)),
            users: users
                .map(|(_, list)| list)
                .map_err(|failure| self.note_failure(failure)),
            quotas: quotas
                .map(|(_, list)| list)
                .map_err(|failure| self.note_failure(failure)),
        }
    }

    async fn connect(&mut self) -> Result<&mut Kafka, Failure> {
        let kafka = match self.kafka.take() {
            Some(kafka) => kafka,
            None => self.session.verified_kafka().await?,
        };
        Ok(self.kafka.insert(kafka))
    }

    /// Returns the failure's message. The next request connects again, in case its broker has gone.
    fn note_failure(&mut self, failure: Failure) -> String {
        self.was_refused |= matches!(Why::of(&failure), Why::Denied | Why::NotOffered);
        self.kafka = None;
        failure.error.message
    }
}
