//! Tests which process may use a data directory, and the errors that others get.

use tempfile::TempDir;

use super::*;

/// Returns an empty directory and a configuration that uses it.
fn scratch() -> (TempDir, Config) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut config = Config::default();
    config.node.data_dir = directory.path().join("some/data");
    (directory, config)
}

fn rejection(config: &Config) -> DataDirError {
    DataDir::open(config).expect_err("the directory should be rejected")
}

fn meta_of(config: &Config) -> PathBuf {
    config.node.data_dir.join(identity::FILE)
}

#[test]
fn the_identity_is_created_once() {
    let (_scratch, config) = scratch();
    let (opened, created) = DataDir::open(&config).expect("created");
    drop(opened);
    let (opened, found) = DataDir::open(&config).expect("opened again");
    assert_eq!(created, found);
    assert_eq!((created.node_id, created.incarnation), (1, 1));
    assert_eq!(opened.path(), config.node.data_dir);

    let (_other_scratch, config) = self::scratch();
    let (_, other) = DataDir::open(&config).expect("created");
    assert_ne!(
        (created.cluster_id, created.node_uuid),
        (other.cluster_id, other.node_uuid)
    );
}

#[test]
fn a_directory_in_use_names_its_user() {
    let (_scratch, config) = scratch();
    let _opened = DataDir::open(&config).expect("created");
    let rejection = rejection(&config);
    let this_pid = std::process::id();
    assert!(matches!(&rejection, DataDirError::InUse { pid: Some(pid), .. } if *pid == this_pid));
    assert!(rejection.to_string().contains(&format!("(pid {this_pid})")));
}

#[test]
fn another_node_or_cluster_is_rejected_with_the_fix() {
    let (_scratch, mut config) = scratch();
    config.cluster.id = Some("green".to_owned());
    drop(DataDir::open(&config).expect("created"));
    config.cluster.id = Some("blue".to_owned());
    assert!(
        rejection(&config)
            .to_string()
            .contains("set `cluster.id` to green")
    );

    config.cluster.id = None;
    config.node.id = 2;
    assert!(
        rejection(&config)
            .to_string()
            .contains("set `node.id` to 1")
    );
    config.node.id = 1;
    DataDir::open(&config).expect("its owner again");
}

#[test]
fn a_newer_format_is_rejected_before_parsing() {
    let (_scratch, config) = scratch();
    drop(DataDir::open(&config).expect("created"));
    fs::write(
        meta_of(&config),
        format!("format = {}\nowner = []\n", identity::FORMAT + 1),
    )
    .expect("written");
    assert!(matches!(
        rejection(&config),
        DataDirError::NewerFormat { found, known: identity::FORMAT, .. } if found == identity::FORMAT + 1
    ));
}

#[test]
fn the_feature_level_is_stored_and_an_unsupported_one_is_rejected() {
    use chronik_core::feature::FeatureLevel;

    let (_scratch, config) = scratch();
    let (data_dir, mut identity) = DataDir::open(&config).expect("created");
    let text = fs::read_to_string(meta_of(&config)).expect("read");
    assert!(text.contains("\nfeature_level = 1\n"), "{text}");
    identity.feature_level = FeatureLevel::newest();
    data_dir.write_identity(&identity).expect("written");
    let read = DirectoryIdentity::read(data_dir.path()).expect("read");
    assert_eq!(read.as_ref(), Some(&identity));
    identity.feature_level.0 += 1;
    data_dir.write_identity(&identity).expect("written");
    drop(data_dir);
    assert!(matches!(
        rejection(&config),
        DataDirError::UnsupportedLevel { .. }
    ));
}

#[test]
fn a_truncated_identity_is_not_recreated() {
    let (_scratch, config) = scratch();
    drop(DataDir::open(&config).expect("created"));
    let whole = fs::read_to_string(meta_of(&config)).expect("text");
    fs::remove_file(config.node.data_dir.join(identity::COPY)).expect("removed");

    for length in 0..whole.len() {
        fs::write(meta_of(&config), &whole[..length]).expect("written");
        assert!(
            matches!(rejection(&config), DataDirError::Damaged { .. }),
            "{length}"
        );
    }
}

#[test]
fn every_flipped_bit_of_the_identity_is_noticed_and_the_other_copy_heals_it() {
    let (_scratch, config) = scratch();
    let path = &config.node.data_dir;
    let (_, created) = DataDir::open(&config).expect("created");
    let whole = fs::read(meta_of(&config)).expect("text");
    for file in [identity::FILE, identity::COPY].map(|name| path.join(name)) {
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fs::write(&file, flipped).expect("written");
            assert_eq!(
                identity::damaged_file(path).as_ref(),
                Some(&file),
                "bit {bit}"
            );
            assert_eq!(
                DirectoryIdentity::read(path).expect("read").as_ref(),
                Some(&created)
            );
        }
        DataDir::open(&config).expect("healed");
        assert_eq!(fs::read(&file).expect("text"), whole);
    }
}

#[test]
fn the_copy_of_the_identity_does_not_outlive_the_log() {
    let (_scratch, config) = scratch();
    let (_, created) = DataDir::open(&config).expect("created");
    fs::remove_file(meta_of(&config)).expect("removed");
    let (_, found) = DataDir::open(&config).expect("created again");
    assert_ne!(found.node_uuid, created.node_uuid);
}

#[test]
fn an_older_format_is_rejected() {
    let (_scratch, config) = scratch();
    drop(DataDir::open(&config).expect("created"));
    fs::write(meta_of(&config), "format = 1\n").expect("written");
    assert!(matches!(
        rejection(&config),
        DataDirError::OlderFormat { found: 1, .. }
    ));
}

#[test]
fn a_log_without_identity_is_not_overwritten() {
    let (_scratch, config) = scratch();
    drop(DataDir::open(&config).expect("created"));
    fs::create_dir(config.node.data_dir.join(LOG_DIR)).expect("created");
    fs::write(config.node.data_dir.join(LOG_DIR).join("1.seg"), "x").expect("written");
    fs::remove_file(meta_of(&config)).expect("removed");
    DataDir::open(&config).expect("its copy is enough");
    fs::remove_file(meta_of(&config)).expect("removed");
    fs::remove_file(config.node.data_dir.join(identity::COPY)).expect("removed");
    assert!(matches!(
        rejection(&config),
        DataDirError::IdentityMissing { .. }
    ));
}

#[test]
fn names_with_quotes_survive() {
    let (_scratch, mut config) = scratch();
    config.cluster.id = Some("a\"b\\c".to_owned());
    drop(DataDir::open(&config).expect("created"));
    DataDir::open(&config).expect("the same cluster");
}

#[test]
fn an_interrupted_move_of_rolled_back_data_is_completed_at_the_next_start() {
    let (_scratch, config) = scratch();
    let path = &config.node.data_dir;
    let (opened, old) = DataDir::open(&config).expect("created");
    fs::create_dir(path.join(LOG_DIR)).expect("a log");
    opened.mark_rolled_back().expect("marked");
    drop(opened);
    // A crash after the log was moved, and before the identity was.
    let pending = path.join("rolled-back-pending");
    fs::rename(path.join(LOG_DIR), pending.join(LOG_DIR)).expect("moved");

    let (_opened, new) = DataDir::open(&config).expect("opened again");
    assert_eq!((new.incarnation, &new.cluster_id), (0, &old.cluster_id));
    assert_eq!(new.history_id, old.history_id);
    assert!(!pending.exists());
    let mut entries = fs::read_dir(path).expect("listed").flatten();
    let kept = entries.find(|entry| entry.path().join(LOG_DIR).is_dir());
    let kept = DirectoryIdentity::read(&kept.expect("the old data").path());
    assert_eq!(kept.expect("readable"), Some(old));
}

#[test]
fn the_identity_file_has_its_golden_bytes() {
    let (_scratch, config) = scratch();
    let (data_dir, mut identity) = DataDir::open(&config).expect("created");
    identity.cluster_id = "green".to_owned();
    identity.history_id.0 = [6; 16];
    identity.node_uuid = [7; 16];
    identity.restored = Some("abcd".to_owned());
    identity.seen = vec![(2, [8; 16])];
    data_dir.write_identity(&identity).expect("written");

    let mut golden = chronik_golden::Golden::new(env!("CARGO_MANIFEST_DIR"), "identity");
    golden.add("meta.toml", fs::read(meta_of(&config)).expect("read"));
    golden.check();
}
