//! A home directory for `chronikctl` that holds contexts and credentials.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::OFlags;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::Value;

use crate::support::ctl::{Ended, command, run};
use crate::support::{TestDir, test_dir};

pub(crate) const WRONG_PASSWORD: &str = "planted-wrong-password";

/// A home directory in which command lines run.
pub(crate) struct Home {
    pub(crate) dir: TestDir,
    /// Everything that the commands printed.
    pub(crate) transcript: File,
}

impl Home {
    pub(crate) fn new() -> Home {
        let dir = test_dir();
        let transcript = File::create(dir.path().join("transcript")).expect("a file");
        fs::write(dir.path().join("input"), "hello\n").expect("a file");
        Home { dir, transcript }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = command(&self.dir);
        command
            .args(line.split(' '))
            .args(["--timeout", "30s", "--connect-timeout", "30s"]);
        command
            .current_dir(self.dir.path())
            .env("WRONG", WRONG_PASSWORD);
        command
    }

    pub(crate) fn finish(&self, command: &mut Command) -> Ended {
        let ended = run(command, &self.dir);
        write!(&self.transcript, "{}{}", ended.stdout, ended.stderr).expect("space on the disk");
        ended
    }

    pub(crate) fn succeed(&self, line: &str) -> String {
        let ended = self.finish(&mut self.command(line));
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
        ended.stdout
    }

    pub(crate) fn data(&self, line: &str) -> Value {
        let ended = self.finish(&mut self.command(&format!("{line} -o json")));
        let json: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        assert!(json["data"].is_object(), "{line}: {ended:?}");
        json["data"].clone()
    }

    pub(crate) fn fail(&self, line: &str, code: i32, message: &str) {
        let ended = self.finish(&mut self.command(line));
        let says_it = ended.stdout.contains(message) || ended.stderr.contains(message);
        assert!(ended.code == code && says_it, "{line}: {ended:?}");
    }

    /// Runs a command up to its prompt, calls `interfere`, and then confirms. Returns what the command printed as JSON.
    pub(crate) fn confirm_after(&self, line: &str, interfere: impl FnOnce()) -> String {
        let (master, terminal) = open_terminal();
        let child = self
            .command(&format!("{line} -o json"))
            .stdin(terminal.try_clone().unwrap())
            .stderr(terminal)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        BufReader::new(&master).skip_until(b'?').expect("a prompt");

        interfere();
        writeln!(&master, "y").unwrap();
        String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap()
    }

    pub(crate) fn check_round_trip(&self) {
        self.succeed("topic create greetings -p 1 -r 1 --yes");
        self.succeed("produce greetings --file input");
        assert_records_eq!(self.succeed("consume greetings"), "hello\n");
    }
}

pub(crate) fn find_files_with(secrets: &[&str], dir: &Path) -> Vec<PathBuf> {
    let mut grep = Command::new("grep");
    grep.args(["-rlF", "-e", &secrets.join("\n")])
        .arg(dir)
        .env("LC_ALL", "C");

    let found = grep.output().expect("grep is installed").stdout;
    let mut files: Vec<PathBuf> = String::from_utf8_lossy(&found)
        .lines()
        .map(PathBuf::from)
        .collect();
    files.sort();
    files
}

/// Returns the test's end of a new terminal, and the end for a command.
pub(crate) fn open_terminal() -> (File, File) {
    let master =
        openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
    grantpt(&master)
        .and_then(|()| unlockpt(&master))
        .expect("a terminal that opens");

    let name = ptsname(&master, Vec::new()).expect("a name");
    let terminal = File::options()
        .read(true)
        .write(true)
        .custom_flags(OFlags::NOCTTY.bits().cast_signed())
        .open(name.to_str().expect("text"))
        .expect("the other end");
    (File::from(master), terminal)
}
