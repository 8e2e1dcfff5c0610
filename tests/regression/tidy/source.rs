//! Reads just enough Rust to know which modules a file names and which types it implements.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// One file of a crate.
pub(super) struct Source {
    /// Its path below `src`.
    name: String,
    module: Vec<String>,
    /// Identifiers and punctuation, without comments and literals.
    tokens: Vec<String>,
    /// Its modules, structs and enums, each as keyword and name.
    declarations: Vec<[String; 2]>,
}

/// A path in the code, and the name under which a `use` imports it.
struct Reference {
    /// From the crate root; `None` for another crate.
    path: Option<Vec<String>>,
    imported_as: Option<String>,
}

impl Source {
    pub(super) fn new(name: &str, text: &str) -> Source {
        let path = Path::new(name).with_extension("");
        let segments = path.iter().map(|part| part.to_string_lossy().into_owned());
        let tokens = tokenize(text);
        let declarations = tokens
            .windows(2)
            .filter(|pair| matches!(pair[0].as_str(), "mod" | "struct" | "enum"))
            .map(|pair| [pair[0].clone(), pair[1].clone()])
            .collect();

        let mut module: Vec<String> = segments.filter(|part| part != "mod").collect();
        if matches!(name, "lib.rs" | "main.rs") {
            module.clear();
        }

        Source {
            name: name.to_owned(),
            module,
            tokens,
            declarations,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_module(&self, module: &[&str]) -> bool {
        self.module == module
    }

    /// The child of the module `parent` that this file belongs to, if any.
    pub(super) fn child_of(&self, parent: &[&str]) -> Option<&str> {
        let child = strip_module(&self.module, parent)?.first()?;
        Some(child)
    }

    /// The other children and items of the module `parent` that this file names, in a `use` or inline.
    pub(super) fn imported_children_of(&self, parent: &[&str]) -> BTreeSet<String> {
        let mut children = BTreeSet::new();
        for reference in self.references() {
            if let Some(path) = &reference.path
                && let Some([child, ..]) = strip_module(path, parent)
                && self.child_of(parent) != Some(child)
            {
                children.insert(child.clone());
            }
        }

        children
    }

    /// The other files of the crate that this file names, in a `use` or inline.
    pub(super) fn imported_files<'a>(&self, sources: &'a [Source]) -> Vec<&'a Source> {
        let mut files = Vec::new();
        for path in self
            .references()
            .into_iter()
            .filter_map(|reference| reference.path)
        {
            let containing = sources
                .iter()
                .filter(|source| path.starts_with(&source.module));
            if let Some(file) = containing.max_by_key(|source| source.module.len())
                && file.name != self.name
            {
                files.push(file);
            }
        }

        files
    }

    /// Whether this file is a module below the other one.
    pub(super) fn is_inside(&self, other: &Source) -> bool {
        self.module.starts_with(&other.module)
    }

    /// Whether a function has the attribute `#[test]` or `#[tokio::test]`.
    pub(super) fn has_tests(&self) -> bool {
        let mut pairs = self.tokens.windows(2);
        pairs.any(|pair| pair == ["[", "test"] || pair == ["test", "]"])
    }

    fn token(&self, at: usize) -> &str {
        self.tokens.get(at).map_or("", String::as_str)
    }

    /// Whether the file contains `keyword name`, as in `struct Shard`.
    pub(super) fn declares(&self, keyword: &str, name: &str) -> bool {
        self.declarations
            .iter()
            .any(|pair| *pair == [keyword, name])
    }

    fn references(&self) -> Vec<Reference> {
        let mut references = Vec::new();
        let mut module = self.module.clone();

        // For each open brace, whether it belongs to an inline module.
        let mut braces = Vec::new();
        let mut at = 0;
        while at < self.tokens.len() {
            let is_use = self.token(at) == "use";
            if is_use
                || matches!(
                    (self.token(at), self.token(at + 1)),
                    ("crate" | "super", "::")
                )
            {
                at += usize::from(is_use);
                for (path, name) in self.read_tree(&mut at, Vec::new()) {
                    references.push(Reference {
                        path: self.resolve(&module, &path),
                        imported_as: is_use.then_some(name),
                    });
                }
                continue;
            }

            if self.token(at) == "{" {
                let is_module = at >= 2 && self.token(at - 2) == "mod";
                if is_module {
                    module.push(self.token(at - 1).to_owned());
                }
                braces.push(is_module);
            } else if self.token(at) == "}" && braces.pop() == Some(true) {
                module.pop();
            }

            at += 1;
        }

        references
    }

    /// Expands `a::{b, c::d as e}` into its paths, each with its local name.
    fn read_tree(&self, at: &mut usize, mut path: Vec<String>) -> Vec<(Vec<String>, String)> {
        while is_identifier(self.token(*at)) || self.token(*at) == "*" {
            path.push(self.token(*at).to_owned());
            *at += 1;
            if self.token(*at) != "::" {
                *at += if self.token(*at) == "as" { 2 } else { 0 };
                return vec![(path, self.token(*at - 1).to_owned())];
            }
            *at += 1;
        }

        if self.token(*at) != "{" {
            return vec![(path, String::new())];
        }

        let mut paths = Vec::new();
        while matches!(self.token(*at), "{" | ",") {
            *at += 1;
            if self.token(*at) != "}" {
                paths.extend(self.read_tree(at, path.clone()));
            }
        }

        *at += 1;
        paths
    }

    /// Makes a path that is written in `module` absolute; `None` if it leads to another crate.
    fn resolve(&self, module: &[String], path: &[String]) -> Option<Vec<String>> {
        let first = path.first()?.as_str();
        if !matches!(first, "crate" | "super" | "self") && !self.declares("mod", first) {
            return None;
        }

        let mut resolved = module.to_vec();
        for segment in path {
            match segment.as_str() {
                "crate" => resolved.clear(),
                "super" => _ = resolved.pop(),
                "self" => {}
                _ => resolved.push(segment.clone()),
            }
        }

        Some(resolved)
    }

    /// The path of the type of every `impl` block, as written and without its generic arguments.
    fn implemented_types(&self) -> Vec<Vec<String>> {
        // Elsewhere `impl` is part of a type.
        let starts_item =
            |at: usize| at == 0 || matches!(self.token(at - 1), "{" | "}" | ";" | "]");
        let blocks =
            (0..self.tokens.len()).filter(|at| self.token(*at) == "impl" && starts_item(*at));
        let type_of = |at: usize| {
            let mut path = Vec::new();
            let mut depth = 0;
            for token in &self.tokens[at + 1..] {
                match token.as_str() {
                    "{" | "where" => break,
                    "<" => depth += 1,
                    ">" => depth -= 1,
                    "for" if depth == 0 => path.clear(),
                    name if depth == 0 && is_identifier(name) && name != "mut" => {
                        path.push(token.clone())
                    }
                    _ => {}
                }
            }
            path
        };
        blocks.map(type_of).collect()
    }

    /// Returns the absolute path by which this file reaches a type; `None` for a type of another crate.
    pub(super) fn locate(&self, written: &[String]) -> Option<Vec<String>> {
        let (first, rest) = written.split_first()?;
        let mut references = self.references().into_iter();
        match references.find(|reference| reference.imported_as.as_ref() == Some(first)) {
            Some(import) => Some([&import.path?, rest].concat()),
            // It is defined here, or imported by a glob.
            None if rest.is_empty() => Some([&self.module, written].concat()),
            None => self.resolve(&self.module, written),
        }
    }
}

/// Returns the files with an `impl` block of each struct and enum, by its defining file and its name.
pub(super) fn impl_files(sources: &[Source]) -> BTreeMap<(&str, String), BTreeSet<&str>> {
    let mut files: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for source in sources {
        for path in source
            .implemented_types()
            .iter()
            .filter_map(|path| source.locate(path))
        {
            let Some((name, parent)) = path.split_last() else {
                continue;
            };

            // The path may be a re-export, so of several types with this name the nearest one is meant.
            let distance = |file: &&Source| {
                let common = file
                    .module
                    .iter()
                    .zip(parent)
                    .take_while(|(left, right)| left == right);
                (parent.len() - common.count(), file.module.len())
            };

            if let Some(file) = sources
                .iter()
                .filter(|file| file.declares("struct", name) || file.declares("enum", name))
                .min_by_key(distance)
            {
                files
                    .entry((file.name(), name.clone()))
                    .or_default()
                    .insert(source.name());
            }
        }
    }

    files
}

/// Returns the rest of `path`, if it starts with `module`.
pub(super) fn strip_module<'a>(path: &'a [String], module: &[&str]) -> Option<&'a [String]> {
    let (start, rest) = path.split_at_checked(module.len())?;
    if start == module { Some(rest) } else { None }
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(is_identifier_char)
}

pub(super) fn is_identifier_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

fn tokenize(mut text: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    while let Some(first) = text.chars().next() {
        if let Some(len) = comment_or_literal_len(text) {
            text = &text[len..];
            continue;
        }
        let len = if is_identifier_char(first) {
            text.find(|next| !is_identifier_char(next))
                .unwrap_or(text.len())
        } else if text.starts_with("::") || text.starts_with("->") {
            2
        } else {
            first.len_utf8()
        };
        if !first.is_whitespace() {
            tokens.push(text[..len].to_owned());
        }
        text = &text[len..];
    }

    tokens
}

/// The length of the comment, string or character that `text` starts with, if any.
fn comment_or_literal_len(text: &str) -> Option<usize> {
    let through = |from: usize, end: &str| Some(from + text.get(from..)?.find(end)? + end.len());
    if let Some(raw) = text.strip_prefix('r').or_else(|| text.strip_prefix("br")) {
        let quoted = raw.trim_start_matches('#');
        let end = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        return through(text.len() - quoted.strip_prefix('"')?.len(), &end);
    }

    let mut characters = text.char_indices();
    match (characters.next()?.1, characters.clone().next()?.1) {
        ('/', '/') => through(2, "\n"),
        ('/', '*') => through(2, "*/"),
        ('\'', '\\') => through(3, "'"),
        // Without the closing quote it is a lifetime.
        ('\'', _) => characters
            .nth(1)
            .filter(|(_, next)| *next == '\'')
            .map(|(at, _)| at + 1),
        ('"', _) => loop {
            match characters.next()? {
                (at, '"') => break Some(at + 1),
                (_, '\\') => _ = characters.next(),
                _ => {}
            }
        },
        _ => None,
    }
}
