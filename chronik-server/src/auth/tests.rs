//! Tests logins and decisions against a catalog that the test changes.

use std::net::IpAddr;

use chronik_core::catalog::Command;
use chronik_core::feature::FeatureLevel;
use chronik_core::ids::{HistoryId, NodeId};
use chronik_core::security::{
    ApiToken, Founding, Principal, ScramMechanism, SecurityChange, UserChange,
};
use chronik_security::certificate::{Authority, Validity};
use chronik_security::jwt::TestSigner;
use chronik_security::sasl::Client;
use chronik_security::tls::CertificateDer;
use chronik_security::{Mechanism, Secret, api_token};
use futures_util::FutureExt;
use proptest::prelude::*;
use rustls::pki_types::pem::PemObject;
use serde_json::json;
use tokio::time::Instant;

use super::founding::parse_user;
use super::*;
use crate::clock;
use crate::config::Sources;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

/// A node whose cluster was founded by the user `root`, with the password `secret`.
struct Node {
    auth: Auth,
    views: watch::Sender<Arc<View>>,
    metrics: Arc<Metrics>,
}

impl Node {
    fn start(mode: AuthorizationMode, flags: &[(&str, &str)]) -> Node {
        let flags = flags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let sources = Sources {
            flags: flags.collect(),
            ..Sources::default()
        };
        let config = sources.load().unwrap().config;
        let metrics = Arc::<Metrics>::default();
        let audit = Audit::start(&config.audit, metrics.clone()).unwrap();
        let auth = Auth::new(&config, audit, metrics.clone()).unwrap();
        let mut view = View {
            is_caught_up: true,
            ..View::default()
        };
        view.catalog.apply(Command::Bootstrap {
            cluster_id: "c".to_owned(),
            history_id: HistoryId([7; 16]),
            voters: vec![NodeId(1)],
            seen: Vec::new(),
            feature_level: FeatureLevel::newest(),
            security: Founding {
                mode,
                first_user: Some(parse_user(&"root:secret".into()).unwrap()),
                ..Founding::default()
            },
        });

        let views = watch::Sender::new(Arc::new(view));
        tokio::spawn(auth.follow(views.subscribe()));
        Node {
            auth,
            views,
            metrics,
        }
    }

    fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }

    fn change(&self, change: SecurityChange) {
        self.views.send_modify(|view| {
            let catalog = &mut Arc::make_mut(view).catalog;
            let id = catalog.version;
            catalog.apply(Command::ChangeSecurity { id, change });
        });
    }

    fn alter_user(&self, user: UserChange) {
        let users = vec![user];
        let salt_key = Default::default();
        self.change(SecurityChange::AlterUsers { users, salt_key });
    }

    fn identify(&self, user: &str) -> Result<Identity, LoginError> {
        let (authority, _) = Authority::create(Validity::days(1)).unwrap();
        let issued = authority.issue_client(user, Validity::days(1)).unwrap();
        let certificate = CertificateDer::from_pem_slice(issued.cert.as_bytes()).unwrap();
        self.auth
            .identify("default".into(), ADDRESS, &[certificate])
    }

    async fn log_in(
        &self,
        mechanism: Mechanism,
        user: &str,
        secret: &str,
    ) -> Result<Identity, LoginError> {
        let (mut client, mut message) = Client::start(mechanism, user, &secret.into()).unwrap();
        let mut exchange = SaslExchange::new(self.auth.clone(), anonymous(), mechanism);
        loop {
            match exchange.step(&message).await? {
                SaslStep::Challenge(reply) => message = client.next(&reply).unwrap().unwrap(),
                SaslStep::Done { reply, identity } => {
                    assert_eq!(client.next(&reply), Ok(None));
                    return Ok(identity);
                }
            }
        }
    }
}

fn anonymous() -> Identity {
    Identity::anonymous("default".into(), ADDRESS)
}

fn is_refused(login: Result<Identity, LoginError>) -> bool {
    matches!(login, Err(LoginError::Refused(_)))
}

#[tokio::test]
async fn an_unknown_user_is_refused_like_a_wrong_password() {
    let node = Node::start(AuthorizationMode::Enforce, &[]);
    for mechanism in [
        Mechanism::ScramSha256,
        Mechanism::ScramSha512,
        Mechanism::Plain,
    ] {
        let identity = node.log_in(mechanism, "root", "secret").await.unwrap();
        assert_eq!(identity.principal().as_str(), "User:root");
        let wrong = node.log_in(mechanism, "root", "guess").await;
        assert_eq!(wrong, node.log_in(mechanism, "ghost", "secret").await);
        assert!(is_refused(wrong));
    }

    assert_eq!(node.metrics.auth.failed_logins.get(), 6);
}

#[tokio::test]
async fn a_guess_is_counted_although_the_client_cancels_it() {
    let node = Node::start(AuthorizationMode::Enforce, &[]);
    let connection = anonymous();
    let guess = Secret::from("guess");
    let login = node.auth.log_in_with_password(&connection, "root", &guess);
    assert!(login.now_or_never().is_none());

    let counted = async {
        while node.metrics.auth.failed_logins.get() == 0 {
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(60), counted).await.unwrap();
}

#[tokio::test]
async fn a_changed_password_and_a_deleted_user_take_effect_at_once() {
    let node = Node::start(AuthorizationMode::Enforce, &[]);
    let identity = node
        .log_in(Mechanism::Plain, "root", "secret")
        .await
        .unwrap();
    let mut deleted = Box::pin(node.auth.user_deleted(&identity));
    let (mut client, first) =
        Client::start(Mechanism::ScramSha256, "root", &"secret".into()).unwrap();
    let mut begun = SaslExchange::new(node.auth.clone(), anonymous(), Mechanism::ScramSha256);
    let Ok(SaslStep::Challenge(challenge)) = begun.step(&first).await else {
        panic!("a challenge");
    };

    node.alter_user(parse_user(&"root:new".into()).unwrap());
    assert!(
        begun
            .step(&client.next(&challenge).unwrap().unwrap())
            .await
            .is_err()
    );
    assert!(is_refused(
        node.log_in(Mechanism::Plain, "root", "secret").await
    ));
    assert!(node.log_in(Mechanism::Plain, "root", "new").await.is_ok());
    assert!((&mut deleted).now_or_never().is_none());

    node.alter_user(UserChange {
        name: "root".to_owned(),
        set: Vec::new(),
        delete: ScramMechanism::ALL.to_vec(),
    });
    deleted.await;
    assert!(is_refused(
        node.log_in(Mechanism::Plain, "root", "new").await
    ));
}

#[tokio::test]
async fn tokens_are_verified_against_the_provider_and_the_catalog() {
    let dir = tempfile::tempdir().unwrap();
    let signer = TestSigner::new("k");
    let jwks = dir.path().join("jwks.json");
    std::fs::write(&jwks, signer.jwks()).unwrap();
    let flags = [
        ("oauth.jwks", jwks.to_str().unwrap()),
        ("oauth.issuer", "i"),
        ("oauth.audience", "a"),
    ];
    let node = Node::start(AuthorizationMode::Enforce, &flags);
    let claims = |user: &str| json!({"iss": "i", "aud": "a", "sub": user, "exp": clock::wall_ms() / 1000 + 600});
    let log_in = async |token: String| node.log_in(Mechanism::OauthBearer, "", &token).await;
    let identity = log_in(signer.sign(&claims("app"))).await.unwrap();
    assert!(node.auth.session_lifetime(&identity).is_some());
    assert_eq!(node.auth.role_of(&identity).await, Ok(None));
    assert!(is_refused(
        log_in(TestSigner::new("k").sign(&claims("app"))).await
    ));
    assert!(is_refused(log_in(signer.sign(&claims("ANONYMOUS"))).await));

    let token = api_token::generate();
    assert!(is_refused(
        node.auth.log_in_with_token(&anonymous(), &token).await
    ));
    node.change(SecurityChange::CreateToken(ApiToken {
        name: "ci".into(),
        principal: Principal::user("root"),
        hash: api_token::hash(&token).as_slice().into(),
        created_at_ms: 0,
        expires_at_ms: None,
    }));
    let identity = node
        .auth
        .log_in_with_token(&anonymous(), &token)
        .await
        .unwrap();
    assert_eq!(node.auth.role_of(&identity).await, Ok(Some(Role::Admin)));
}

#[tokio::test]
async fn the_mode_decides_what_a_missing_acl_means() {
    for (mode, is_allowed, would_deny, denials) in [
        (AuthorizationMode::Off, true, 0, 0),
        (AuthorizationMode::Audit, true, 1, 0),
        (AuthorizationMode::Enforce, false, 0, 1),
    ] {
        let node = Node::start(mode, &[]);
        let view = node.view();
        let topic = Resource::new(ResourceType::Topic, "t");
        assert_eq!(
            node.auth
                .authorize(&view, &anonymous(), Operation::Read, topic),
            is_allowed
        );
        assert_eq!(
            node.auth
                .is_allowed(&view, &anonymous(), Operation::Read, topic),
            is_allowed
        );

        let counts = &node.metrics.auth;
        assert_eq!(
            (counts.would_deny.get(), counts.denials.get()),
            (would_deny, denials)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_super_users_and_nodes_without_security_skip_the_catch_up() {
    let flags = [
        ("security.super_users", "User:boss"),
        ("security.principal_mapping_rules", "RULE:^CN=(.*)$/$1/"),
    ];
    let secured = Node::start(AuthorizationMode::Off, &flags);
    let [plain, enforcing] =
        [AuthorizationMode::Off, AuthorizationMode::Enforce].map(|mode| Node::start(mode, &[]));
    let set_caught_up = |node: &Node, is| {
        node.views
            .send_modify(|view| Arc::make_mut(view).is_caught_up = is)
    };

    for (node, expected) in [
        (&plain, Ok(())),
        (&enforcing, Err(Unavailable::CatchingUp)),
        (&secured, Err(Unavailable::CatchingUp)),
    ] {
        set_caught_up(node, false);
        assert_eq!(node.auth.await_catalog(&anonymous()).await, expected);
    }

    let boss = secured.identify("boss").unwrap();
    let root = secured.identify("root").unwrap();
    assert!(is_refused(secured.identify("ANONYMOUS")));
    assert_eq!(secured.auth.role_of(&boss).await, Ok(Some(Role::Admin)));

    // The clock is paused. `chronikctl` gives up after five seconds.
    let connection = anonymous();
    let password = "secret".into();
    let login = secured
        .auth
        .log_in_with_password(&connection, "root", &password);
    let refused = timeout(Duration::from_secs(4), login).await.unwrap();
    assert_eq!(refused.err(), Some(Unavailable::CatchingUp.into()));

    let (role, ()) =
        tokio::join!(biased; secured.auth.role_of(&root), async { set_caught_up(&secured, true) });
    assert_eq!(role, Ok(Some(Role::Admin)));
}

#[test]
fn guessing_is_slowed_for_the_guessed_name_only() {
    let failures = FailedLogins::new(60);
    let now = Instant::now();
    let revealed = (0..1000).filter_map(|_| failures.settle(ADDRESS, "root", false, now));
    assert_eq!(revealed.count(), 66);
    assert_eq!(failures.settle(ADDRESS, "root", true, now), None);
    assert_eq!(
        failures.settle(ADDRESS, "app", true, now),
        Some(Duration::ZERO)
    );
    assert!(!failures.is_blocked([10, 0, 0, 2].into(), "root", now));

    let later = now + Duration::from_secs(6);
    assert_eq!(
        failures.settle(ADDRESS, "root", true, later),
        Some(Duration::ZERO)
    );

    // More names than the table holds neither free the guessed name nor slow another.
    for user in 0..=failures::MAX_PAIRS {
        failures.settle(ADDRESS, &user.to_string(), false, now);
    }
    assert!(failures.is_blocked(ADDRESS, "root", now));
    assert_eq!(
        failures.settle(ADDRESS, "app", true, now),
        Some(Duration::ZERO)
    );
}

#[test]
fn connections_are_counted_in_a_bounded_table() {
    let registry = Arc::<Registry>::default();
    let from = |number: u32| Identity::anonymous("default".into(), IpAddr::V4(number.into()));
    let guards: Vec<_> = (0..3000)
        .map(|number| registry.add(&from(number), false))
        .collect();
    assert_eq!(registry.list().len(), 1025);
    assert_eq!(
        registry.list().iter().map(|(_, count)| count).sum::<u64>(),
        3000
    );
    drop(guards);
    assert!(registry.list().is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn an_error_never_quotes_the_bootstrap_file(before in "[a*:\n]{0,3}", after in "[b:\n]{0,3}") {
        if let Err(error) = parse_user(&Secret::new(format!("{before}hunter2{after}"))) {
            prop_assert!(!error.contains("hunter2"));
        }
    }
}
