//! Golden bytes: a test helper that fails when a format on disk or between nodes changes.
//!
//! A test encodes sample values, and [`Golden`] compares the bytes with a file that is checked in as
//! `tests/golden/NAME.hex` of the test's crate. Running the test with `CHRONIK_BLESS=1` adds new samples to the
//! file. It never changes or removes a recorded sample, because released programs read and write those bytes.
//!
//! ```text
//! let mut golden = Golden::new(env!("CARGO_MANIFEST_DIR"), "frames");
//! golden.add("heartbeat", heartbeat.encode());
//! golden.check();
//! ```

mod config;
mod variants;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use variants::EnumNames;

const REMEDY: &str = "Recorded formats are frozen. Keep the old encoding and its sample, and add a feature level and \
another sample for the new one. See \"Changing a format\" in CONTRIBUTING.md.";

/// The named byte strings of one golden file.
#[must_use = "nothing is compared until `check` is called"]
pub struct Golden {
    path: PathBuf,
    hex_by_name: BTreeMap<String, String>,
}

impl Golden {
    /// Starts an empty set of samples for the file `tests/golden/{name}.hex` below `crate_dir`.
    pub fn new(crate_dir: &str, name: &str) -> Golden {
        Golden {
            path: Path::new(crate_dir).join(format!("tests/golden/{name}.hex")),
            hex_by_name: BTreeMap::new(),
        }
    }

    /// Adds a sample. Its name must be unique within the file.
    pub fn add(&mut self, name: &str, bytes: impl AsRef<[u8]>) {
        let digits = bytes.as_ref().iter().map(|byte| format!("{byte:02x}"));
        let previous = self.hex_by_name.insert(name.to_owned(), digits.collect());
        assert!(previous.is_none(), "two samples are named `{name}`");
    }

    /// Adds samples of an enum with a derived encoding, named `Enum::Variant`. Panics if a variant has no sample.
    #[track_caller]
    pub fn add_variants<T, B>(&mut self, samples: &[T], encode: impl Fn(&T) -> B)
    where
        T: Debug + DeserializeOwned,
        B: AsRef<[u8]>,
    {
        let names = EnumNames::of::<T>();
        for variant in names.variants {
            let name = format!("{}::{variant}", names.name);
            let mut count = 0;
            for sample in samples {
                if variants::variant_of(sample) != *variant {
                    continue;
                }

                count += 1;
                if count == 1 {
                    self.add(&name, encode(sample));
                } else {
                    self.add(&format!("{name}/{count}"), encode(sample));
                }
            }
            assert!(count > 0, "`{name}` has no sample");
        }
    }

    /// Panics unless the file holds exactly the samples that were added.
    #[track_caller]
    pub fn check(self) {
        self.check_or_extend(config::should_bless());
    }

    #[track_caller]
    fn check_or_extend(&self, may_add_samples: bool) {
        // A missing file is reported like an empty one: every sample is new.
        let text = fs::read_to_string(&self.path).unwrap_or_default();
        let recorded = parse_samples(&text);

        let changes = self.list_changes(&recorded);
        assert!(
            changes.is_empty(),
            "a format differs from {}:\n{}\n{REMEDY}",
            self.path.display(),
            changes.join("\n")
        );

        let new_names: Vec<&String> = self
            .hex_by_name
            .keys()
            .filter(|name| !recorded.contains_key(name.as_str()))
            .collect();
        if new_names.is_empty() {
            return;
        }

        assert!(
            may_add_samples,
            "{} lacks the samples {new_names:?}. Run this test with CHRONIK_BLESS=1 to add them.",
            self.path.display()
        );
        self.write_file();
    }

    fn write_file(&self) {
        let mut text = String::new();
        for (name, hex) in &self.hex_by_name {
            text.push_str(&format!("{name} = {hex}\n"));
        }

        let dir = self.path.parent().expect("the file is in a directory");
        fs::create_dir_all(dir).expect("the directory of golden files can be created");
        fs::write(&self.path, text).expect("the golden file can be written");
    }

    /// Describes each recorded sample that now has other bytes, or is no longer added.
    fn list_changes(&self, recorded: &BTreeMap<&str, &str>) -> Vec<String> {
        let mut changes = Vec::new();
        for (&name, &old) in recorded {
            match self.hex_by_name.get(name) {
                Some(hex) if hex.as_str() == old => {}
                Some(hex) => changes.push(format!("`{name}` was {old} and is {hex}")),
                None => changes.push(format!("`{name}` is gone")),
            }
        }

        changes
    }
}

fn parse_samples(text: &str) -> BTreeMap<&str, &str> {
    text.lines()
        .filter_map(|line| line.rsplit_once(" ="))
        .map(|(name, hex)| (name, hex.trim()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "`Result::Err` has no sample")]
    fn a_variant_without_a_sample_fails() {
        let samples: [Result<u8, u8>; 1] = [Ok(1)];
        Golden::new("", "unused").add_variants(&samples, |_| [0]);
    }

    #[test]
    fn changed_and_missing_samples_are_reported() {
        let mut golden = Golden::new("", "unused");
        golden.add("changed", [1, 0xab]);
        golden.add("empty", []);
        golden.add("new", [3]);
        golden.add("same", [2]);

        let text = "changed = 01\nempty = \ngone = 04\nsame = 02\n";
        let expected = ["`changed` was 01 and is 01ab", "`gone` is gone"];
        assert_eq!(golden.list_changes(&parse_samples(text)), expected);
    }

    #[test]
    fn blessing_adds_samples_but_never_changes_or_removes_one() {
        let dir = tempfile::tempdir().unwrap();
        let passes = |samples: &[(&str, u8)], may_add_samples: bool| {
            let mut golden = Golden::new(dir.path().to_str().unwrap(), "format");
            for &(name, byte) in samples {
                golden.add(name, [byte]);
            }
            std::panic::catch_unwind(|| golden.check_or_extend(may_add_samples)).is_ok()
        };

        assert!(passes(&[("first", 1)], true));
        assert!(!passes(&[("first", 1), ("second", 2)], false));
        assert!(passes(&[("first", 1), ("second", 2)], true));
        assert!(!passes(&[("first", 9), ("second", 2), ("third", 3)], true));
        assert!(!passes(&[("second", 2)], true));

        let text = fs::read_to_string(dir.path().join("tests/golden/format.hex")).unwrap();
        assert_eq!(text, "first = 01\nsecond = 02\n");
    }
}
