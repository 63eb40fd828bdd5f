//! Turns the bytes of a YAML file into a tree of texts with their lines, within limits.

use std::collections::{HashMap, HashSet};

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use super::pasted::{Pasted, retyped};

/// The largest file in bytes, and the most that its aliases may expand it to. etcd's sample has 5 KiB.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// The deepest nesting of mappings and lists. etcd's keys need four levels.
const MAX_DEPTH: usize = 16;
/// Several times the number of flags. Each value is checked by a run of the parser.
pub(super) const MAX_SETTINGS: usize = 1000;

/// A value of the file. Scalars stay text: the flag decides what they mean.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Null,
    Text(String),
    /// A text without quotes that has this character, in this line. No setting may use it.
    Pasted(Pasted, usize),
    List(Vec<Self>),
    Map(Vec<Entry>),
}

/// A key, in lower case, with its value.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Node,
}

/// What is wrong with a file, and in which line, counted from 1.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {cause}")]
pub(super) struct Fault {
    pub(super) line: usize,
    pub(super) cause: Cause,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("this is neither UTF-8, nor UTF-16 with a byte-order mark: save the file as UTF-8")]
    Encoding,
    #[error("this is not valid YAML: {0}")]
    Syntax(String),
    #[error(
        "this is not valid YAML: indent this line further than its key, also if it only closes a list with `]`"
    )]
    Indentation,
    #[error(transparent)]
    Pasted(Pasted),
    #[error("more than {MAX_DEPTH} levels are nested")]
    TooDeep,
    #[error("aliases expand the file beyond {MAX_BYTES} bytes")]
    TooLarge,
    #[error("the file has more than {MAX_SETTINGS} settings")]
    TooMany,
    #[error("a key is expected, with a colon, a space and a value, as in `name: m1`")]
    NoKey,
    #[error("a second document begins, and only one can count")]
    SecondDocument,
    #[error("{key} takes {expected}")]
    Shape { key: String, expected: &'static str },
    #[error("{key} cannot be {value:?}: {reason}")]
    Value { key: String, value: String, reason: String },
}

/// The keys at the top of the file.
pub(super) fn entries(bytes: &[u8]) -> Result<Vec<Entry>, Fault> {
    let text = decode(bytes)?;
    parse(&text).map_err(|fault| pasted_cause(&text, &fault).unwrap_or(fault))
}

/// The pasted character to blame for a `fault` of the syntax, if the text is valid without such characters.
fn pasted_cause(text: &str, fault: &Fault) -> Option<Fault> {
    if matches!(fault.cause, Cause::Pasted(_)) || parse(&retyped(text)).is_err() {
        return None;
    }

    // The parser may notice the fault only at the next key.
    let lines = (1..=fault.line).zip(text.lines());
    let found = lines.filter_map(|(line, text)| {
        let before_comment = text.split('#').next()?;
        Some(Fault { line, cause: Cause::Pasted(Pasted::find(before_comment)?) })
    });
    found.last()
}

fn parse(text: &str) -> Result<Vec<Entry>, Fault> {
    let parser = Parser::new_from_str(text);
    let mut reader =
        Reader { lines: text.lines().collect(), parser, anchors: HashMap::new(), size: 0, line: 1 };

    let mut top = None;
    loop {
        let event = match reader.next()? {
            Event::StreamEnd => return Ok(top.unwrap_or_default()),
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => continue,
            event => event,
        };

        let line = reader.line;
        match reader.node(event, 0)? {
            Node::Null => {}
            _ if top.is_some() => return Err(Fault { line, cause: Cause::SecondDocument }),
            Node::Map(entries) => top = Some(entries),
            other => return Err(other.fault_or(Fault { line, cause: Cause::NoKey })),
        }
    }
}

/// Decodes UTF-8, or the UTF-16 that PowerShell writes.
fn decode(bytes: &[u8]) -> Result<String, Fault> {
    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(bytes);

    // The parser would take a zero for the end of the file.
    let is_fault = |c| c == '\0' || (is_damaged && c == char::REPLACEMENT_CHARACTER);
    match text.split_once(is_fault) {
        Some((before, _)) => {
            Err(Fault { line: before.split('\n').count(), cause: Cause::Encoding })
        }
        None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
    }
}

struct Reader<'a> {
    lines: Vec<&'a str>,
    parser: Parser<'a, StrInput<'a>>,
    /// The node of each anchor, and its part of `size`.
    anchors: HashMap<usize, (Node, usize)>,
    /// The bytes of all scalars and one for each node, with aliases expanded.
    size: usize,
    /// The line of the latest event.
    line: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, Fault> {
        let Some(next) = self.parser.next_event() else { return Ok(Event::StreamEnd) };
        let (event, span) = next.map_err(|error| Fault {
            line: error.marker().line(),
            cause: match error.info() {
                "invalid indentation" => Cause::Indentation,
                info => Cause::Syntax(info.to_owned()),
            },
        })?;
        self.line = span.start.line();
        Ok(event)
    }

    const fn fault(&self, cause: Cause) -> Fault {
        Fault { line: self.line, cause }
    }

    fn grow(&mut self, bytes: usize) -> Result<(), Fault> {
        self.size += bytes;
        if self.size > MAX_BYTES { Err(self.fault(Cause::TooLarge)) } else { Ok(()) }
    }

    /// The node that begins with `event`, inside `depth` others.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Node, Fault> {
        let before = self.size;
        self.grow(1)?;

        let (node, anchor) = match event {
            Event::Scalar(text, style, anchor, _) => {
                self.grow(text.len())?;
                (self.scalar(text.into_owned(), style), anchor)
            }
            Event::Alias(anchor) => {
                // An anchor that is not complete contains itself.
                let known = self.anchors.get(&anchor).cloned();
                let known = known.filter(|(node, _)| depth + node.depth() <= MAX_DEPTH);
                let (node, size) = known.ok_or_else(|| self.fault(Cause::TooDeep))?;
                self.grow(size)?;
                (node, 0)
            }
            _ if depth == MAX_DEPTH => return Err(self.fault(Cause::TooDeep)),
            Event::SequenceStart(anchor, _) => (self.list(depth + 1)?, anchor),
            Event::MappingStart(anchor, _) => (self.map(depth + 1)?, anchor),
            _ => return Err(self.fault(Cause::NoKey)),
        };

        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), self.size - before));
        }
        Ok(node)
    }

    fn scalar(&self, text: String, style: ScalarStyle) -> Node {
        if style == ScalarStyle::Plain && ["", "~", "null", "Null", "NULL"].contains(&&*text) {
            return Node::Null;
        }

        let is_quoted = matches!(style, ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted);
        let Some(pasted) = Pasted::find(&text).filter(|_| !is_quoted) else {
            return Node::Text(text);
        };
        let mut own_lines = self.lines.iter().skip(self.line.saturating_sub(1));
        let offset = own_lines.position(|line| line.contains(pasted.character()));
        Node::Pasted(pasted, self.line + offset.unwrap_or(0))
    }

    fn list(&mut self, depth: usize) -> Result<Node, Fault> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Node::List(items)),
                event => items.push(self.node(event, depth)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Node, Fault> {
        let mut merged = Vec::new();
        let mut own = Vec::new();
        loop {
            let event = self.next()?;
            if event == Event::MappingEnd {
                break;
            }

            let line = self.line;
            let key = match self.node(event, depth)? {
                Node::Text(key) => key,
                other => return Err(other.fault_or(Fault { line, cause: Cause::NoKey })),
            };

            let event = self.next()?;
            match self.node(event, depth)? {
                Node::List(maps) if key == "<<" => merged.extend(maps),
                map if key == "<<" => merged.push(map),
                value => own.push(Entry { key: key.trim().to_lowercase(), line, value }),
            }
        }

        // A mapping's own keys override merged ones, and an earlier merge a later one.
        let mut keys: HashSet<String> = own.iter().map(|entry| entry.key.clone()).collect();
        for map in merged {
            let Node::Map(entries) = map else { return Err(self.fault(Cause::NoKey)) };
            own.extend(entries.into_iter().filter(|entry| keys.insert(entry.key.clone())));
        }
        Ok(Node::Map(own))
    }
}

impl Node {
    /// The fault of this node in a place where it does not fit: a pasted character, or else `other`.
    pub(super) fn fault_or(&self, other: Fault) -> Fault {
        match *self {
            Self::Pasted(pasted, line) => Fault { line, cause: Cause::Pasted(pasted) },
            _ => other,
        }
    }

    fn depth(&self) -> usize {
        match self {
            Self::Null | Self::Text(_) | Self::Pasted(..) => 0,
            Self::List(items) => 1 + items.iter().map(Self::depth).max().unwrap_or(0),
            Self::Map(entries) => {
                1 + entries.iter().map(|entry| entry.value.depth()).max().unwrap_or(0)
            }
        }
    }
}
