//! The rules of the cleaner that `chronik-bench` and `chronik-chaos` share. `bench/safety.rs` and `game_day.rs` test the
//! commands that use it.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_client::{
    Brokers, Cleaner, CoordinatorKey, Identity, Link, Ownership, commit_offsets, create_topic,
    delete_topic, find_coordinator, metadata,
};
use chronik_local::wait;
use chronik_security::credentials::Connector;

use crate::support::ctl::run_within;
use crate::support::{Broker, chaos, test_dir};

const TIMEOUT: Duration = Duration::from_secs(120);
const MARK_KEY: &str = "max.message.bytes";
/// A mark that version 0.1.0 gives its topics.
const MARK: u32 = 1_371_001;
const GROUP: &str = "chaos-group";

#[derive(Clone, Default)]
struct User {
    cluster_id: Option<&'static str>,
}

impl Identity for User {
    fn connector(&self) -> Connector {
        Connector::default()
    }

    fn cluster_id(&self) -> Option<&str> {
        self.cluster_id
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Run;

impl Ownership for Run {
    const MARK_KEY: Option<&'static str> = Some(MARK_KEY);

    fn is_topic_name(name: &str) -> bool {
        name.starts_with("chaos")
    }

    fn from_topic(_name: &str, mark: Option<u32>) -> Option<Run> {
        (mark == Some(MARK)).then_some(Run)
    }

    fn is_group_name(name: &str) -> bool {
        name == GROUP
    }

    fn may_commit_in(topic: &str) -> bool {
        Run::is_topic_name(topic)
    }
}

#[test]
fn only_what_is_proven_at_the_time_of_deletion_is_deleted() {
    let broker = Broker::start();
    let mut link = Link::new(User::default(), "test", &broker.bootstrap(), TIMEOUT);
    create(&mut link, "chaos", MARK);
    create(&mut link, "chaos-unmarked", MARK + 1);
    create(&mut link, "orders", MARK);
    commit(&mut link, "chaos");
    commit(&mut link, "orders");

    let stranger = User {
        cluster_id: Some("another"),
    };
    let mut misled = create_cleaner(&broker, stranger).attended(Duration::ZERO, |_| {});
    let error = misled.delete_topics::<Run>(|_| true).unwrap_err();
    assert!(error.to_string().contains("belongs to cluster"), "{error}");

    let mut cleaner = create_cleaner(&broker, User::default());
    let found = cleaner.list_topics::<Run>().unwrap();
    assert_eq!(cleaner.read_end_offsets(&found).unwrap().len(), 4);
    assert!(cleaner.delete_groups::<Run>(|_| true).unwrap().is_empty());

    // The user's consent was for the old topic.
    assert_eq!(delete_topic(&mut link, "chaos", TIMEOUT).unwrap(), 0);
    create(&mut link, "chaos", MARK);
    let deleted = cleaner.delete_topics::<Run>(|topic| found.contains(topic));
    assert!(deleted.unwrap().is_empty());

    let deleted = cleaner.delete_topics::<Run>(|_| true).unwrap();
    assert_eq!(deleted, BTreeSet::from(["chaos".to_owned()]));
    assert_eq!(cleaner.read_end_offsets(&found).unwrap().len(), 2);
    broker.finish();
}

#[test]
fn heal_removes_what_the_first_release_has_left() {
    let broker = Broker::start();
    let mut link = Link::new(User::default(), "test", &broker.bootstrap(), TIMEOUT);
    create(&mut link, "chaos", MARK);
    commit(&mut link, "chaos");

    let dir = test_dir();
    let inventory = format!("bootstrap = '{}'", broker.bootstrap());
    fs::write(dir.path().join("inventory.toml"), inventory).unwrap();
    let mut heal = Command::new(chaos());
    heal.args(["heal", "--yes", "--target=inventory.toml"]);
    heal.current_dir(dir.path()).stdin(Stdio::null());
    heal.env("HOME", dir.path()).env_remove("XDG_CONFIG_HOME");
    let ended = run_within(&mut heal, &dir, TIMEOUT);

    assert_eq!(ended.code, 0, "{}", ended.stderr);
    assert!(
        ended.stdout.contains("removed the consumer group"),
        "{}",
        ended.stdout
    );
    assert!(
        metadata(&mut link, None, TIMEOUT)
            .unwrap()
            .partitions("chaos")
            .is_empty()
    );
    broker.finish();
}

fn create_cleaner(broker: &Broker, user: User) -> Cleaner<User> {
    Cleaner::new(Brokers::new(user, "test", [broker.bootstrap()], TIMEOUT))
}

fn create(link: &mut Link<User>, topic: &str, mark: u32) {
    let configs = [(MARK_KEY, mark.to_string())];
    assert_eq!(
        create_topic(link, topic, 2, 1, &configs, TIMEOUT).unwrap(),
        0
    );
}

fn commit(link: &mut Link<User>, topic: &str) {
    wait::until("a committed offset", TIMEOUT, || {
        find_coordinator(link, &CoordinatorKey::Group(GROUP), TIMEOUT).unwrap()?;
        let code = commit_offsets(link, GROUP, (-1, ""), topic, &[(0, 0)], TIMEOUT).unwrap();
        (code == 0).then_some(())
    })
    .unwrap();
}
