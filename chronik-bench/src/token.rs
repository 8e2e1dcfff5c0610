//! Keeps every librdkafka client supplied with the current OAUTHBEARER token.
//!
//! rdkafka answers librdkafka's refresh event only while a client is polled, and without SASL extensions. An admin
//! client is never polled, and neither is a client that waits for metadata or for its transaction coordinator. So we
//! make the call that answers the event ourselves: when a client is created, and whenever the source has a new token.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use chronik_context::{Login, Port};
use chronik_security::Secret;
use chronik_security::credentials::{Connector, Sasl};
use rdkafka::ClientContext;
use rdkafka::admin::AdminClient;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::producer::{BaseProducer, Producer, ProducerContext};

use crate::error::BenchError;
use crate::{native, output};

/// How often the login is asked for its token. It reads its source only when the token is about to expire.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) value: Secret,
    pub(crate) extensions: Vec<(String, String)>,
}

/// A librdkafka client of any kind.
pub(crate) trait KafkaClient: Send + Sync + 'static {
    fn set_token(&self, token: &Token) -> Result<(), BenchError>;
}

/// The current token, and the clients that use it.
#[derive(Debug)]
pub(crate) struct TokenSource {
    state: Mutex<TokenState>,
}

#[derive(Debug)]
struct TokenState {
    token: Token,
    clients: Vec<Weak<dyn KafkaClient>>,
}

impl TokenSource {
    /// Returns `None` unless these credentials log in with a token.
    pub(crate) fn from_connector(connector: &Connector) -> Option<Arc<Self>> {
        let state = Mutex::new(TokenState {
            token: find_token(connector)?,
            clients: Vec::new(),
        });
        Some(Arc::new(Self { state }))
    }

    pub(crate) fn current(&self) -> Token {
        self.lock_state().token.clone()
    }

    /// Gives a client the current token, and all later ones until it is dropped.
    pub(crate) fn add_client<T: KafkaClient>(&self, client: &Arc<T>) -> Result<(), BenchError> {
        let mut state = self.lock_state();
        client.set_token(&state.token)?;
        state.clients.retain(|known| known.strong_count() > 0);
        state.clients.push(Arc::<T>::downgrade(client));
        Ok(())
    }

    pub(crate) fn renew_forever(&self, login: &Login) {
        loop {
            thread::sleep(CHECK_INTERVAL);
            if let Ok(connector) = login.connector(Port::Kafka)
                && let Some(token) = find_token(&connector)
                && token != self.current()
            {
                self.replace_token(&token);
            }
        }
    }

    fn replace_token(&self, token: &Token) {
        let mut state = self.lock_state();
        state.token = token.clone();
        let clients = state.clients.clone();
        drop(state);

        for client in clients.iter().filter_map(Weak::upgrade) {
            if let Err(failed) = client.set_token(token) {
                output::error(&failed);
                return;
            }
        }
    }

    fn lock_state(&self) -> MutexGuard<'_, TokenState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn find_token(connector: &Connector) -> Option<Token> {
    let Some(Sasl::Token(value)) = &connector.credentials().sasl else {
        return None;
    };
    Some(Token {
        value: value.clone(),
        extensions: connector.sasl_extensions().to_vec(),
    })
}

impl<C: ClientContext + 'static> KafkaClient for AdminClient<C> {
    fn set_token(&self, token: &Token) -> Result<(), BenchError> {
        native::set_token(self.inner(), &token.value, &token.extensions)
    }
}

impl<C: ConsumerContext + 'static> KafkaClient for BaseConsumer<C> {
    fn set_token(&self, token: &Token) -> Result<(), BenchError> {
        native::set_token(self.client(), &token.value, &token.extensions)
    }
}

impl<C: ProducerContext + 'static> KafkaClient for BaseProducer<C> {
    fn set_token(&self, token: &Token) -> Result<(), BenchError> {
        native::set_token(self.client(), &token.value, &token.extensions)
    }
}
