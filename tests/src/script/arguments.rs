//! Parses the arguments of a command.

use std::iter::Peekable;
use std::str::{FromStr, SplitWhitespace};

use oarlock_raftnode::membership::record::ConfChangeTransition;
use oarlock_raftnode::membership::{Change, ChangeEntry};
use oarlock_sim::harness::new_member;

use super::net::Link;

#[derive(Clone, Copy)]
pub(super) enum Links {
    One(Link),
    /// All links from and to a node.
    Of(u64),
    All,
}

/// The words of a command that are not used yet.
pub(super) struct Arguments<'a> {
    line: &'a str,
    rest: Peekable<SplitWhitespace<'a>>,
}

impl<'a> Arguments<'a> {
    pub(super) fn new(line: &'a str) -> Self {
        Self { line, rest: line.split_whitespace().peekable() }
    }

    /// Fails if a word is left.
    pub(super) fn finish(mut self) -> Result<(), String> {
        self.rest
            .next()
            .map_or(Ok(()), |word| Err(format!("`{word}` in `{}` is too much", self.line)))
    }

    pub(super) fn word(&mut self) -> Result<&'a str, String> {
        self.rest.next().ok_or_else(|| format!("`{}` says too little", self.line))
    }

    /// Takes the next word if it is this one.
    pub(super) fn keyword(&mut self, word: &str) -> bool {
        self.rest.next_if_eq(&word).is_some()
    }

    pub(super) fn is_empty(&mut self) -> bool {
        self.rest.peek().is_none()
    }

    pub(super) fn number<T: FromStr>(&mut self) -> Result<T, String> {
        self.word().and_then(|word| self.parse(word))
    }

    fn parse<T: FromStr>(&self, word: &str) -> Result<T, String> {
        word.parse().map_err(|_| format!("`{word}` in `{}` is no number", self.line))
    }

    pub(super) fn optional<T: FromStr>(&mut self) -> Result<Option<T>, String> {
        self.rest.next().map(|word| self.parse(word)).transpose()
    }

    /// One node, or `all`, which is also meant when the word is left out.
    pub(super) fn nodes(&mut self, all: Vec<u64>) -> Result<Vec<u64>, String> {
        Ok(if self.is_empty() || self.keyword("all") { all } else { vec![self.number()?] })
    }

    pub(super) fn flag(&mut self) -> Result<bool, String> {
        match self.word()? {
            "on" => Ok(true),
            "off" => Ok(false),
            other => Err(format!("`{other}` in `{}` is neither on nor off", self.line)),
        }
    }

    pub(super) fn links(&mut self) -> Result<Links, String> {
        let word = self.word()?;
        Ok(match word.split_once("->") {
            Some((from, to)) => Links::One((self.parse(from)?, self.parse(to)?)),
            None if word == "all" => Links::All,
            None => Links::Of(self.parse(word)?),
        })
    }

    pub(super) fn link(&mut self) -> Result<Link, String> {
        match self.links()? {
            Links::One(link) => Ok(link),
            _ => Err(format!("`{}` needs one direction, as 1->2", self.line)),
        }
    }

    /// Parses a number of packets or the label of one: `deliver 1->2 3`, `deliver 1->2 append`.
    pub(super) fn count_or_label(&mut self) -> (usize, Option<&'a str>) {
        self.rest.next().map_or((usize::MAX, None), |word| {
            word.parse().map_or((1, Some(word)), |count| (count, None))
        })
    }

    pub(super) fn all(&mut self) -> Vec<String> {
        self.rest.by_ref().map(str::to_owned).collect()
    }

    /// `add-voter 4`, `promote 4`, ...; for a joint change first how it is left, and then several of them.
    pub(super) fn change(&mut self, is_joint: bool) -> Result<ChangeEntry, String> {
        let transition = match is_joint.then(|| self.word()).transpose()? {
            Some("auto") => Some(ConfChangeTransition::Auto),
            Some("implicit") => Some(ConfChangeTransition::Implicit),
            Some("explicit") => Some(ConfChangeTransition::Explicit),
            Some(_) => return Err("a joint change is auto, implicit or explicit".into()),
            None => None,
        };
        let mut changes = Vec::new();
        while let Some(kind) = self.rest.next() {
            let id = self.number()?;
            changes.push(match kind {
                "add-voter" => Change::AddVoter(new_member(id)),
                "add-learner" => Change::AddLearner(new_member(id)),
                "promote" => Change::Promote(id),
                "remove" => Change::Remove(id),
                other => return Err(format!("`{other}` is no change")),
            });
        }
        match transition {
            Some(transition) => Ok(ChangeEntry::joint(changes, transition)),
            None => changes.pop().map(ChangeEntry::new).ok_or_else(|| "a change of what?".into()),
        }
    }
}
