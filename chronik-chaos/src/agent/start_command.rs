//! Looks for reasons why the inventory's `start_cmd` cannot work. Running it would start a second broker.
//!
//! The check follows plain commands and the usual wrappers. It stops where only a shell could tell what happens, so that
//! it does not refuse a command that works.

use std::fs::File;
use std::io::Read;
use std::iter::Peekable;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::host::run;

/// These programs run the command that follows their own options.
const WRAPPERS: [&str; 15] = [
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
    "timeout",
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
    /// It decides which commands are built in.
    program: &'static str,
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
        program: "sh",
        dir: Some(PathBuf::new()),
        has_own_path: true,
    };
    shell.check_commands(split_commands(start_cmd, |name| {
        read_variable(name, start_cmd)
    }))
}

/// Returns the value that the script will see, unless the script may change it or the shell would split it.
fn read_variable(name: &str, script: &str) -> Option<String> {
    let mut words = script.split([' ', '\t', '\n', ';', '&']);
    let may_change = words.any(|word| matches!(word, "." | "source" | "read"))
        || script.contains(&format!("{name}="))
        || name.ends_with("PWD");
    if may_change {
        return None;
    }
    let value = run("sh", &["-c", &format!(r#"printf %s "${name}""#)]).ok()?;
    if value.contains([' ', '\t', '\n', '*', '?', '[']) {
        return None;
    }
    Some(value)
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
    /// The variables of an inner shell are unknown, because its wrapper may have changed them.
    fn check_script(&mut self, script: &str) -> Result<(), String> {
        self.check_commands(split_commands(script, |_| None))
    }

    fn check_commands(&mut self, commands: Vec<SimpleCommand>) -> Result<(), String> {
        let mut may_create_files = false;
        for command in commands {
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
                ["." | "source", file, ..] => {
                    self.check_program(words[0])?;
                    if !may_create_files
                        && file.contains('/')
                        && let Some(path) = self.locate(file)
                    {
                        check_exists(&path)?;
                    }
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

        // Any other script may change its directory before it reads a relative path.
        let is_broker = name == "chronik-server" || name.starts_with("kafka-server-start");
        let has_local_config = !ELSEWHERE.contains(&name)
            && !matches!(name, "cp" | "mv" | "ln" | "rm" | "tee" | "install");
        for argument in arguments {
            let file = argument.trim_start_matches("--config=");
            let is_config =
                (file.ends_with(".properties") || file.ends_with(".toml")) && !file.contains('=');
            if has_local_config
                && is_config
                && (is_broker || file.starts_with('/'))
                && let Some(config) = self.locate(file)
            {
                check_exists(&config)?;
            }
        }
        Ok(())
    }

    fn check_wrapper(&mut self, name: &str, mut arguments: &[&str]) -> Result<(), String> {
        let is_shell = matches!(name, "sh" | "bash");
        let changes_user = matches!(name, "su" | "runuser" | "sudo");
        let mut expects_user = matches!(name, "su" | "runuser");
        let takes_script = is_shell || expects_user;
        self.has_own_path &= !matches!(name, "su" | "sudo");
        if name == "bash" {
            self.program = "bash";
        }

        loop {
            arguments = match arguments {
                ["-c" | "-ec", script, ..] if takes_script => {
                    // The shell of another user is unknown.
                    self.has_own_path &= is_shell;
                    return self.check_script(script);
                }
                ["-lc", script, ..] if takes_script => {
                    self.forget_environment();
                    return self.check_script(script);
                }
                ["-" | "-l" | "-i" | "--login", rest @ ..] => {
                    self.forget_environment();
                    rest
                }
                [
                    option @ ("-u" | "--user" | "-iu" | "-Hu" | "-Eu"),
                    user,
                    rest @ ..,
                ] if changes_user => {
                    if *option == "-iu" {
                        self.forget_environment();
                    }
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
                [_, rest @ ..] if name == "timeout" && !arguments[0].starts_with('-') => {
                    return self.check_command(rest);
                }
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
            run(self.program, &["-c", r#"command -v -- "$0""#, program])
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

/// Splits a script into commands and words. It ends after a subshell, at a substitution or here-document, and before a
/// command that is allowed to fail.
fn split_commands(script: &str, expand: impl Fn(&str) -> Option<String>) -> Vec<SimpleCommand> {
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
            '$' => {
                let value = take_variable_name(&mut letters).and_then(|name| expand(&name));
                word += &value.unwrap_or_else(|| EXPANSION.to_string());
            }
            _ if quote.is_some() => word.push(letter),
            '\'' | '"' => quote = Some(letter),
            '~' if word.is_empty() && letters.peek() == Some(&'/') => {
                word = expand("HOME").unwrap_or_else(|| EXPANSION.to_string());
            }
            '*' | '?' | '[' | '~' | '{' | '}' => word.push(EXPANSION),
            // A subshell at the start of a command is followed to its end.
            '(' if word.is_empty() && command.words.is_empty() => {}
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

/// Reads `NAME` or `{NAME}`. Returns `None` for any other expansion.
fn take_variable_name(letters: &mut Peekable<impl Iterator<Item = char>>) -> Option<String> {
    let has_braces = letters.next_if_eq(&'{').is_some();
    let mut name = String::new();
    while let Some(letter) =
        letters.next_if(|letter| letter.is_ascii_alphanumeric() || *letter == '_')
    {
        name.push(letter);
    }
    if name.is_empty() || (has_braces && letters.next_if_eq(&'}').is_none()) {
        return None;
    }
    Some(name)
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
            ("sudo", "", 0o755),
            ("chronik-server", "", 0o755),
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
            ("DIR=@; ${DIR}/start $(@/start)", ""),
            ("${UNSET:-@}/start $UNSET", ""),
            ("bash -c 'source @/server.properties; $DIR/start'", ""),
            ("cd @; ./chronik-server --config=server.properties", ""),
            ("@/typo || @/start", ""),
            ("if true; then @/start; else @/typo; fi", ""),
            ("@/docker exec kafka /typo /typo.properties", ""),
            (" ", "empty"),
            ("(timeout 60 @/typo &)", "typo does not exist"),
            ("$UNSET/bin/typo", "/bin/typo does not exist"),
            ("~/bin/typo", "/bin/typo does not exist"),
            ("cd @; ./chronik-server --config typo.toml -v", "typo.toml"),
            (". @/typo && start", "typo does not exist"),
            ("bash -c no-such-program", "PATH"),
            ("@/sudo -iu root @/typo", "typo does not exist"),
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
            let commands = split_commands(&format!("start '{word}'; {rest}"), |_| None);
            prop_assert_eq!(&commands[0].words, &vec!["start".to_owned(), word]);
        }
    }
}
