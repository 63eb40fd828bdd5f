//! The modules of the crates in `crates/` as tokens, without comments and tests, for the checks that read code.
//!
//! Tokens, unlike a syntax tree, also show what stands in the arguments of a macro.

use super::Report;
use super::tidy::{is_generated, read};
use crate::sh;
use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// Conditions of `cfg`, without spaces, that hold in tests only.
const TESTS: &[&str] = &["cfg(test)", "cfg(doctest)", "cfg(all(test,"];

/// The same for the support of tests, which is published.
const SUPPORT: &[&str] = &[
    "cfg(feature=\"testing\")",
    "cfg(any(test,feature=\"testing\"))",
    "cfg(all(feature=\"testing\",",
];

/// Whether to read the code behind the feature `testing`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Support {
    Read,
    Skip,
}

pub(super) struct Crate {
    /// The name of its folder.
    pub(super) name: String,
    /// Without the generated ones.
    pub(super) modules: Vec<Module>,
}

pub(super) struct Module {
    /// From the crate's root, which has the empty path.
    pub(super) path: Vec<String>,
    /// From the workspace's root.
    pub(super) file: PathBuf,
    /// Whether the documentation shows the module: it and all its parents are `pub`, and not hidden.
    pub(super) is_published: bool,
    /// An inline module has no body here, because it is a `Module` of its own.
    pub(super) items: Vec<Item>,
}

/// An item, field, variant or statement. An inner attribute is an item without tokens.
#[derive(Default)]
pub(super) struct Item {
    pub(super) attributes: Vec<Attribute>,
    pub(super) tokens: Vec<Token>,
}

pub(super) struct Attribute {
    pub(super) text: String,
    pub(super) lines: RangeInclusive<usize>,
}

/// A word, a literal, `::`, another punctuation mark, or an opening bracket with its content.
pub(super) struct Token {
    pub(super) text: String,
    pub(super) lines: RangeInclusive<usize>,
    pub(super) content: Vec<Item>,
}

/// Reads every crate in `crates/`. A file that cannot be read is a fault in `report`.
pub(super) fn crates(root: &Path, support: Support, report: &mut Report) -> Vec<Crate> {
    let names = report.check(crate_names(root)).unwrap_or_default();
    let read_crate = |name: String| {
        let mut reader = Reader { root, support, modules: Vec::new() };
        let folder = Path::new("crates").join(&name).join("src");
        for file in ["lib.rs", "main.rs"].map(|file| folder.join(file)) {
            if root.join(&file).exists() {
                let is_published = file.ends_with("lib.rs");
                let module = Module { path: Vec::new(), file, is_published, items: Vec::new() };
                report.check(reader.file(module, &folder));
            }
        }
        Crate { name, modules: reader.modules }
    };
    names.into_iter().map(read_crate).collect()
}

/// The folders of `crates/` that have a manifest.
pub(super) fn crate_names(root: &Path) -> Result<Vec<String>, String> {
    let files = sh::working_files(root)?;
    let folders = files.iter().filter_map(|file| {
        file.to_str()?.strip_prefix("crates/")?.strip_suffix("/Cargo.toml").map(str::to_owned)
    });
    let names: Vec<_> = folders.filter(|name| !name.contains('/')).collect();
    if names.is_empty() { Err("crates/: no crate found; did they move?".into()) } else { Ok(names) }
}

struct Reader<'a> {
    root: &'a Path,
    support: Support,
    modules: Vec<Module>,
}

impl Reader<'_> {
    /// Reads `module` from its file, and its children from `folder`.
    fn file(&mut self, mut module: Module, folder: &Path) -> Result<(), String> {
        let text = read(self.root, &module.file)?;
        if is_generated(&text) {
            return Ok(());
        }
        let stream = text.parse().map_err(|error| format!("{}: {error}", module.file.display()))?;
        module.items = items(stream, self.support);
        self.add(module, folder)
    }

    fn add(&mut self, mut module: Module, folder: &Path) -> Result<(), String> {
        for item in &mut module.items {
            let Some(name) = item.word_after("mod").map(str::to_owned) else { continue };
            let child_folder = folder.join(&name);
            let mut child = Module {
                path: [&module.path[..], &[name]].concat(),
                file: module.file.clone(),
                is_published: module.is_published && item.is_pub() && !item.is_hidden(),
                items: Vec::new(),
            };

            if let Some(body) = item.tokens.last_mut().filter(|token| token.text == "{") {
                child.items = std::mem::take(&mut body.content);
                self.add(child, &child_folder)?;
                continue;
            }

            let given = item.attributes.iter().find_map(|a| a.text.strip_prefix("path="));
            child.file = match given {
                Some(path) => module.file.with_file_name(path.trim_matches('"')),
                None if self.root.join(&child_folder).join("mod.rs").exists() => {
                    child_folder.join("mod.rs")
                }
                None => child_folder.with_extension("rs"),
            };
            self.file(child, &child_folder)?;
        }
        self.modules.push(module);
        Ok(())
    }
}

/// Cuts `stream` into items, and drops those that only tests have.
fn items(stream: TokenStream, support: Support) -> Vec<Item> {
    let is = |tree: &TokenTree, mark| matches!(tree, TokenTree::Punct(p) if p.as_char() == mark);
    let lines = |tree: &TokenTree| tree.span().start().line..=tree.span().end().line;
    let mut items = Vec::new();
    let mut item = Item::default();
    let mut trees = stream.into_iter().peekable();

    while let Some(tree) = trees.next() {
        let (text, content) = match &tree {
            TokenTree::Punct(mark) if mark.as_char() == '#' => {
                let is_inner = trees.next_if(|next| is(next, '!')).is_some();
                if let Some(next @ TokenTree::Group(group)) = &trees.next() {
                    let text = group.stream().to_string();
                    let text = if text.starts_with("doc =") { text } else { text.replace(' ', "") };
                    item.attributes.push(Attribute { text, lines: lines(next) });
                }
                items.extend(is_inner.then(|| std::mem::take(&mut item)));
                continue;
            }
            TokenTree::Punct(mark)
                if mark.as_char() == ':'
                    && mark.spacing() == Spacing::Joint
                    && trees.next_if(|next| is(next, ':')).is_some() =>
            {
                ("::".to_owned(), Vec::new())
            }
            TokenTree::Group(group) => {
                let bracket = if group.delimiter() == Delimiter::Brace { "{" } else { "(" };
                (bracket.to_owned(), self::items(group.stream(), support))
            }
            _ => (tree.to_string(), Vec::new()),
        };

        let ends = match text.as_str() {
            ";" => true,
            "{" => !trees.peek().is_some_and(|next| is(next, ';') || is(next, ',')),
            // The commas of generics and of `where` end nothing.
            "," => !["fn", "impl", "struct", "enum", "trait", "type", "const", "static"]
                .iter()
                .any(|word| item.has(word)),
            _ => false,
        };
        item.tokens.push(Token { text, lines: lines(&tree), content });
        items.extend(ends.then(|| std::mem::take(&mut item)));
    }

    items.push(item);
    items.retain(|item| {
        !item.has_attribute(TESTS) && (support == Support::Read || !item.has_attribute(SUPPORT))
    });
    items
}

impl Item {
    /// Whether `word` stands outside the item's brackets.
    pub(super) fn has(&self, word: &str) -> bool {
        self.tokens.iter().any(|token| token.text == word)
    }

    pub(super) fn word_after(&self, word: &str) -> Option<&str> {
        self.tokens.windows(2).find(|pair| pair[0].text == word).map(|pair| pair[1].text.as_str())
    }

    /// Whether the item is `pub` without a restriction such as `(crate)`.
    pub(super) fn is_pub(&self) -> bool {
        self.word_after("pub").is_some_and(|next| next != "(")
    }

    pub(super) fn is_hidden(&self) -> bool {
        self.has_attribute(&["doc(hidden)"])
    }

    fn has_attribute(&self, starts: &[&str]) -> bool {
        self.attributes.iter().any(|a| starts.iter().any(|start| a.text.starts_with(start)))
    }

    /// This item, and all items in its brackets at any depth.
    pub(super) fn with_nested(&self) -> Vec<&Self> {
        let nested =
            self.tokens.iter().flat_map(|token| &token.content).flat_map(Self::with_nested);
        std::iter::once(self).chain(nested).collect()
    }

    /// Every path in the item, with the name that a `use` of it binds. `std::{fs, thread::spawn}` gives `std::fs` and
    /// `std::thread::spawn`. A glob ends with `*`.
    pub(super) fn paths(&self) -> Vec<(Vec<String>, String)> {
        let mut found = Vec::new();
        self.collect_paths(&[], &mut found);
        found
    }

    fn collect_paths(&self, prefix: &[String], found: &mut Vec<(Vec<String>, String)>) {
        let mut previous = "";
        for token in &self.tokens {
            let text = &token.text;
            let is_word = text.starts_with(|c: char| c.is_alphabetic() || c == '_')
                && !text.ends_with(['"', '\'', '#']);
            match (previous, found.last_mut()) {
                ("pub", _) if text == "(" => {} // `pub(in crate::a)` imports nothing

                ("::", Some(_)) if text == "{" => {
                    let (prefix, _) = found.pop().unwrap_or_default();
                    for item in &token.content {
                        item.collect_paths(&prefix, found);
                    }
                }
                ("::", Some((path, name))) if is_word || text == "*" => {
                    path.push(text.clone());
                    name.clone_from(text);
                }
                ("as", Some((_, name))) if self.has("use") || !prefix.is_empty() => {
                    name.clone_from(text);
                }

                _ if text == "self" && !prefix.is_empty() => {
                    found.push((prefix.to_vec(), prefix[prefix.len() - 1].clone()));
                }
                _ if is_word && text != "as" => {
                    found.push(([prefix, std::slice::from_ref(text)].concat(), text.clone()));
                }

                _ => {
                    for item in &token.content {
                        item.collect_paths(&[], found);
                    }
                }
            }
            previous = text;
        }
    }
}

impl Attribute {
    /// The literal of a doc comment.
    pub(super) fn doc(&self) -> Option<&str> {
        self.text.strip_prefix("doc = ")
    }
}

impl Module {
    /// The module's items, and all items in their brackets.
    pub(super) fn all_items(&self) -> impl Iterator<Item = &Item> {
        self.items.iter().flat_map(Item::with_nested)
    }
}
