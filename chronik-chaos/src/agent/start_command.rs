//! Looks for reasons why the inventory's `start_cmd` cannot work. Running it would start a second broker.
//!
//! The check follows plain commands and the usual wrappers. It stops where only a shell could tell what happens, so that
//! it does not refuse a command that works.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::host::run;

/// These programs run the command that follows their own options.
const WRAPPERS: [&str; 14] = [
    "bash",
    "env",
    "exec",
    "ionice",
    "nice",
    "nohup",
    "runuser",
    "setpriv",
    "setsid",
    "sh",
    "su",
    "sudo",
    "systemd-cat",
    "taskset",
];
/// The options of wrappers that take the next word as their value, and those that take none.
const OPTIONS_WITH_VALUE: [&str; 9] = [
    "-u", "--user", "-g", "--group", "-n", "-c", "-t", "--reuid", "--regid",
];
const PLAIN_OPTIONS: [&str; 10] = [
    "--",
    "-f",
    "--fork",
    "-E",
    "-H",
    "-b",
    "-e",
    "-x",
    "--clear-groups",
    "--init-groups",
];
/// The arguments of these programs name files of another host or container.
const ELSEWHERE: [&str; 7] = [
    "chroot", "docker", "kubectl", "nerdctl", "nsenter", "podman", "ssh",
];
const KEYWORDS: [&str; 8] = ["if", "for", "while", "until", "case", "eval", "exit", "!"];
/// Stands for each character whose meaning depends on the shell's state, such as `$`.
const EXPANSION: char = '\0';
/// The kernel reads this much of a script to find its interpreter.
const SHEBANG_BYTES_MAX: u64 = 256;

/// What is known about the shell at some point of the command.
#[derive(Clone)]
struct Shell {
    dir: Option<PathBuf>,
    /// `PATH` is still that of the agent.
    has_own_path: bool,
}

#[derive(Debug, Default)]
struct SimpleCommand {
    words: Vec<String>,
    /// The files of its redirections.
    redirections: Vec<String>,
}

pub(super) fn check(start_cmd: &str) -> Result<(), String> {
    if start_cmd.trim().is_empty() {
        return Err("it is empty".into());
    }
    run("sh", &["-n", "-c", start_cmd])?;

    let mut shell = Shell {
        dir: Some(PathBuf::new()),
        has_own_path: true,
    };
    shell.check_script(start_cmd)
}

pub(super) fn check_executable(path: &Path) -> Result<(), String> {
    check_exists(path)?;
    if !path
        .metadata()
        .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    {
        return Err(format!("{} is not executable", path.display()));
    }

    // A program may be executable without being readable.
    let mut head = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(SHEBANG_BYTES_MAX).read_to_end(&mut head));
    if let Some(line) = String::from_utf8_lossy(&head).strip_prefix("#!")
        && let Some(interpreter) = line.trim_start().split([' ', '\t', '\n']).next()
        && !Path::new(interpreter).exists()
    {
        return Err(format!(
            "the interpreter {interpreter:?} of {} does not exist",
            path.display()
        ));
    }
    Ok(())
}

pub(super) fn check_exists(path: &Path) -> Result<(), String> {
    if matches!(path.try_exists(), Ok(false)) {
        return Err(format!("{} does not exist", path.display()));
    }
    Ok(())
}

impl Shell {
    fn check_script(&mut self, script: &str) -> Result<(), String> {
        let mut may_create_files = false;
        for command in split_commands(script) {
            let words: Vec<&str> = command.words.iter().map(String::as_str).collect();
            if !may_create_files {
                self.check_redirections(&command)?;
            }

            match words.as_slice() {
                [first, ..] if KEYWORDS.contains(first) => break,
                ["cd", arguments @ ..] => {
                    self.dir = arguments.last().and_then(|dir| self.locate(dir));
                    if !may_create_files && let Some(dir) = &self.dir {
                        check_exists(dir)?;
                    }
                }
                ["." | "source", ..] => {
                    self.check_program(words[0])?;
                    self.forget_environment();
                }
                _ => {
                    self.has_own_path &= !words.iter().any(|word| word.starts_with("PATH="));
                    self.clone().check_command(&words)?;
                    may_create_files |= !matches!(
                        words.first(),
                        Some(&("export" | "ulimit" | "umask" | "set"))
                    );
                }
            }
        }
        Ok(())
    }

    fn check_redirections(&self, command: &SimpleCommand) -> Result<(), String> {
        for file in command
            .redirections
            .iter()
            .filter(|file| file.contains('/'))
        {
            if let Some(dir) = self.locate(file).as_deref().and_then(Path::parent) {
                check_exists(dir)?;
            }
        }
        Ok(())
    }

    fn check_command(&mut self, words: &[&str]) -> Result<(), String> {
        let assignments = words.iter().take_while(|word| word.contains('=')).count();
        let [program, arguments @ ..] = &words[assignments..] else {
            return Ok(());
        };
        self.check_program(program)?;

        let name = program.rsplit('/').next().unwrap_or_default();
        if WRAPPERS.contains(&name) {
            return self.check_wrapper(name, arguments);
        }
        if name == "systemctl"
            && let ["start" | "restart", unit] = arguments
            && !unit.contains(EXPANSION)
        {
            run("systemctl", &["cat", "--", unit])?;
        }

        // The broker's config file is the last argument of Kafka's start script, and of `chronik-server --config`.
        if !ELSEWHERE.contains(&name)
            && !matches!(name, "cp" | "mv" | "ln" | "rm" | "tee" | "install")
            && let Some(last) = arguments.last()
            && (last.ends_with(".properties") || last.ends_with(".toml"))
            && last.starts_with('/')
            && let Some(config) = self.locate(last)
        {
            check_exists(&config)?;
        }
        Ok(())
    }

    fn check_wrapper(&mut self, name: &str, mut arguments: &[&str]) -> Result<(), String> {
        let is_shell = matches!(name, "sh" | "bash");
        let changes_user = matches!(name, "su" | "runuser" | "sudo");
        let mut expects_user = matches!(name, "su" | "runuser");
        let takes_script = is_shell || expects_user;
        self.has_own_path &= !matches!(name, "su" | "sudo" | "bash");

        loop {
            arguments = match arguments {
                ["-c" | "-ec", script, ..] if takes_script => return self.check_script(script),
                ["-lc", script, ..] if takes_script => {
                    self.forget_environment();
                    return self.check_script(script);
                }
                ["-" | "-l" | "-i" | "--login", rest @ ..] => {
                    self.forget_environment();
                    rest
                }
                ["-u" | "--user", user, rest @ ..] if changes_user => {
                    check_user(user)?;
                    expects_user = false;
                    rest
                }
                ["-n", rest @ ..] if name == "sudo" => rest,
                ["-s", _, rest @ ..] if takes_script => rest,
                [option, _, rest @ ..] if OPTIONS_WITH_VALUE.contains(option) => rest,
                [option, rest @ ..] if PLAIN_OPTIONS.contains(option) => rest,
                [option, rest @ ..] if option.starts_with("--") && option.contains('=') => {
                    self.dir = None;
                    expects_user &= !option.starts_with("--user=");
                    rest
                }
                [] => return Ok(()),
                [unknown, ..]
                    if unknown
                        .starts_with(|letter: char| letter == '-' || letter.is_ascii_digit()) =>
                {
                    return Ok(());
                }
                [user, rest @ ..] if expects_user => {
                    check_user(user)?;
                    expects_user = false;
                    rest
                }
                [script, ..] if is_shell => {
                    return self
                        .locate(script)
                        .map_or(Ok(()), |path| check_exists(&path));
                }
                _ => return self.check_command(arguments),
            };
        }
    }

    fn check_program(&self, program: &str) -> Result<(), String> {
        if program.contains('/') {
            // With `sudo` in the command, the program may be in a directory that the agent cannot enter.
            if let Some(path) = self.locate(program)
                && path.try_exists().is_ok()
            {
                check_executable(&path)?;
            }
        } else if self.has_own_path && !program.contains(EXPANSION) {
            run("sh", &["-c", r#"command -v -- "$0""#, program])
                .map_err(|_| format!("`{program}` is not in the agent's PATH"))?;
        }
        Ok(())
    }

    fn forget_environment(&mut self) {
        self.dir = None;
        self.has_own_path = false;
    }

    /// Returns the file that a word names, if that is certain.
    fn locate(&self, word: &str) -> Option<PathBuf> {
        if word.contains(EXPANSION) {
            None
        } else if word.starts_with('/') {
            Some(word.into())
        } else {
            Some(self.dir.as_ref()?.join(word))
        }
    }
}

fn check_user(user: &str) -> Result<(), String> {
    if !user.contains([EXPANSION, '#']) && run("id", &["--", user]).is_err() {
        return Err(format!("the user `{user}` does not exist"));
    }
    Ok(())
}

/// Splits a script into commands and words. It ends at the first subshell, substitution or here-document, and before a
/// command that is allowed to fail.
fn split_commands(script: &str) -> Vec<SimpleCommand> {
    let mut commands = Vec::new();
    let mut command = SimpleCommand::default();
    let mut word = String::new();
    let mut quote = None;
    let mut is_redirected = false;

    let mut letters = script.chars().chain(['\n']).peekable();
    while let Some(letter) = letters.next() {
        match letter {
            _ if quote == Some(letter) => quote = None,
            _ if quote == Some('\'') => word.push(letter),
            '\\' => word.extend(letters.next().filter(|escaped| *escaped != '\n')),
            '`' => break,
            '$' if letters.peek() == Some(&'(') => break,
            '$' => word.push(EXPANSION),
            _ if quote.is_some() => word.push(letter),
            '\'' | '"' => quote = Some(letter),
            '*' | '?' | '[' | '~' | '{' | '}' => word.push(EXPANSION),
            '(' | ')' => break,
            '#' if word.is_empty() => while letters.next_if(|next| *next != '\n').is_some() {},
            '|' if letters.peek() == Some(&'|') => return commands,
            '<' if letters.peek() == Some(&'<') => break,
            ' ' | '\t' | '\n' | ';' | '&' | '|' | '<' | '>' => {
                let is_operator = matches!(letter, '<' | '>');
                let finished = std::mem::take(&mut word);
                let is_descriptor = is_operator && finished.parse::<u8>().is_ok();
                if !finished.is_empty() && !is_descriptor {
                    if std::mem::take(&mut is_redirected) {
                        command.redirections.push(finished);
                    } else {
                        command.words.push(finished);
                    }
                }

                is_redirected |= is_operator;
                if !is_redirected
                    && matches!(letter, '\n' | ';' | '&' | '|')
                    && !command.words.is_empty()
                {
                    commands.push(std::mem::take(&mut command));
                }
            }
            _ => word.push(letter),
        }
    }

    commands.push(command);
    commands
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_command_is_refused_only_if_it_cannot_work_and_is_never_run() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text, mode) in [
            ("start", "#!/bin/sh\ntouch $0.ran\n", 0o755),
            ("runuser", "", 0o755),
            ("docker", "", 0o755),
            ("windows", "#!/bin/sh\r\n", 0o755),
            ("server.properties", "", 0o644),
        ] {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        }

        // `@` stands for the directory.
        let rows = [
            ("@/start -daemon @/server.properties", ""),
            (
                "cd @ && A='b c' nohup ./start >>@/new.log 2>&1 </dev/null &",
                "",
            ),
            (
                "mkdir -p @/new; cd @/new; @/start --pid @/new/pid > @/new/log",
                "",
            ),
            ("@/runuser -u root -- nice -n 5 @/start # or; typo", ""),
            ("@/runuser - root -c 'bin/start'", ""),
            ("export PATH=@:$PATH; start", ""),
            ("${KAFKA_HOME}/bin/start $(@/start)", ""),
            ("@/typo || @/start", ""),
            ("if true; then @/start; else @/typo; fi", ""),
            ("@/docker exec kafka /typo /typo.properties", ""),
            (" ", "empty"),
            ("@/start 'open", "sh"),
            ("@/typo", "typo does not exist"),
            ("no-such-program --daemon", "PATH"),
            ("@/server.properties", "not executable"),
            ("@/windows", "interpreter"),
            ("@/start @/typo.properties", "typo.properties"),
            ("@/start > @/typo/log", "typo does not exist"),
            ("cd @/typo && @/start", "typo does not exist"),
            ("cd @; env A=$B nohup ./typo &", "typo does not exist"),
            ("sh -c 'exec @/typo'", "typo does not exist"),
            ("sh @/typo", "typo does not exist"),
            ("@/runuser -u root -- @/typo", "typo does not exist"),
            (
                "@/runuser - root -c '@/typo -daemon'",
                "typo does not exist",
            ),
            ("@/runuser -u no-such-user -- @/start", "the user"),
        ];
        for (command, expected) in rows {
            let problem = check(&command.replace('@', dir.path().to_str().unwrap()))
                .err()
                .unwrap_or_default();
            assert!(
                problem.contains(expected) && problem.is_empty() == expected.is_empty(),
                "{command}: {problem}"
            );
        }
        assert!(!dir.path().join("start.ran").exists());
    }

    proptest! {
        #[test]
        fn a_quoted_word_stays_whole_before_any_text(word in "[^']+", rest in "[ -~]*") {
            let commands = split_commands(&format!("start '{word}'; {rest}"));
            prop_assert_eq!(&commands[0].words, &vec!["start".to_owned(), word]);
        }
    }
}
