//! `oarlock wal dump`.

use std::{
    io::{self, Write},
    ops::RangeInclusive,
    path::Path,
    thread,
    time::Duration,
};

use oarlock_etcd_config::{DumpFlags, Payload};
use oarlock_wal::{Content, Entry, Error, FollowEvent, Options, Record};
use serde::Serialize;

use super::{LogDirs, describe};
use crate::{
    exit::{Failure, Kind},
    fault,
    tools::check_printed,
};

/// The pause between two checks for new records with `--follow`.
const POLL: Duration = Duration::from_millis(100);

/// Prints the records of a log, one in each line, in the order in which they were written.
///
/// # Errors
/// There is no log, it cannot be read at all, or the output cannot be written. A closed output, as with `head`, is no
/// error.
pub(crate) fn dump(flags: &DumpFlags) -> Result<(), Failure> {
    if let (Some(from), Some(to)) = (flags.from, flags.to)
        && from > to
    {
        let error =
            format!("--from {from} is greater than --to {to}: there is nothing between them");
        return Err(Failure::new(Kind::Usage, error));
    }

    let dir = LogDirs::of(&flags.location)?.log;
    let mut printer = Printer::new(flags, io::BufWriter::new(io::stdout().lock()));
    if flags.follow {
        return follow(&dir, &mut printer);
    }

    let mut records = Options::new().dump(&dir).map_err(|error| fault::log(&error, &dir))?;
    let printed = records.try_for_each(|record| match record {
        Ok(record) => printer.record(&record),
        Err(error) => printer.damage(&error),
    });
    check_printed(printed.and_then(|()| printer.out.flush()))
}

/// Prints the records of the log in `dir` as they are written, until the log or the output fails.
fn follow(dir: &Path, printer: &mut Printer<impl Write>) -> Result<(), Failure> {
    let mut follow = Options::new().follow(dir).map_err(|error| fault::log(&error, dir))?;
    loop {
        let event = follow.poll().map_err(|error| fault::log(&error, dir))?;
        let printed = match event {
            FollowEvent::Nothing => {
                let flushed = printer.out.flush();
                thread::sleep(POLL);
                flushed
            }
            FollowEvent::Segment(record) => printer.record(&record),
            FollowEvent::Batch(records) => {
                records.iter().try_for_each(|record| printer.record(record))
            }
            FollowEvent::Missed { from, to } => printer.missed(from, to),
            other => printer.text(&format!("{other:?}")),
        };

        if printed.is_err() {
            return check_printed(printed);
        }
    }
}

/// Prints records according to the flags.
struct Printer<W> {
    out: W,
    json: bool,
    payload: Payload,
    /// The requested entries. If set, nothing else is printed.
    range: Option<RangeInclusive<u64>>,
    /// Whether the last metadata belongs to a server, so that entries are commands.
    ours: bool,
}

impl<W: Write> Printer<W> {
    fn new(flags: &DumpFlags, out: W) -> Self {
        let has_range = flags.from.is_some() || flags.to.is_some();
        let range = has_range.then(|| flags.from.unwrap_or(0)..=flags.to.unwrap_or(u64::MAX));
        Self { out, json: flags.json, payload: flags.payload, range, ours: false }
    }

    fn record(&mut self, record: &Record) -> io::Result<()> {
        let owner = match &record.content {
            Content::Checkpoint { metadata, .. } | Content::Metadata { metadata } => {
                let owner = describe::owner(metadata);
                self.ours = owner.is_some();
                owner
            }
            Content::Entries { entries } => {
                return entries.iter().try_for_each(|entry| self.entry(record, entry));
            }
            _ => None,
        };
        if self.range.is_some() {
            return Ok(());
        }

        if self.json {
            #[derive(Serialize)]
            struct Line<'a> {
                #[serde(flatten)]
                record: &'a Record,
                #[serde(skip_serializing_if = "Option::is_none")]
                owner: Option<String>,
            }
            return self.line(&Line { record, owner });
        }

        let text = describe::record(&record.content, owner);
        writeln!(self.out, "{} {:>10} {:>6}  {text}", record.lsn, "-", "-")
    }

    fn entry(&mut self, record: &Record, entry: &Entry) -> io::Result<()> {
        if self.range.as_ref().is_some_and(|range| !range.contains(&entry.index)) {
            return Ok(());
        }

        let Entry { index, term, kind, data } = entry;
        let payload = match self.payload {
            Payload::Describe if self.ours => Some(describe::entry(entry)),
            Payload::Describe | Payload::Len => None,
            Payload::Text => Some(describe::redacted(entry).escape_ascii().to_string()),
            Payload::Hex => Some(format!("{:x}", describe::redacted(entry))),
        };
        if !self.json {
            let payload = payload.unwrap_or_else(|| format!("kind {kind}, {} bytes", data.len()));
            return writeln!(self.out, "{} {index:>10} {term:>6}  {payload}", record.lsn);
        }

        #[derive(Serialize)]
        struct Line<'a> {
            lsn: String,
            record: &'static str,
            index: u64,
            term: u64,
            kind: u8,
            len: usize,
            #[serde(skip_serializing_if = "Option::is_none")]
            payload: Option<&'a str>,
        }
        self.line(&Line {
            lsn: record.lsn.to_string(),
            record: "entry",
            index: *index,
            term: *term,
            kind: *kind,
            len: data.len(),
            payload: payload.as_deref(),
        })
    }

    /// Reports a place where no record can be read.
    fn damage(&mut self, error: &Error) -> io::Result<()> {
        if !self.json {
            return writeln!(self.out, "--- {error}");
        }
        #[derive(Serialize)]
        struct Line {
            record: &'static str,
            error: String,
            #[serde(skip_serializing_if = "Option::is_none")]
            segment: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            offset: Option<u64>,
        }
        let (segment, offset) = match error {
            Error::Corrupt { segment, offset, .. }
            | Error::UnknownVersion { segment, offset, .. } => {
                (Some(segment.to_string()), Some(*offset))
            }
            _ => (None, None),
        };
        self.line(&Line { record: "unreadable", error: error.to_string(), segment, offset })
    }

    fn missed(&mut self, from: oarlock_wal::Lsn, to: oarlock_wal::Lsn) -> io::Result<()> {
        if !self.json {
            return writeln!(self.out, "--- from {from} to {to}: released before it was read");
        }
        #[derive(Serialize)]
        struct Line {
            record: &'static str,
            from: oarlock_wal::Lsn,
            to: oarlock_wal::Lsn,
        }
        self.line(&Line { record: "missed", from, to })
    }

    fn text(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "--- {text}")
    }

    fn line(&mut self, line: &impl Serialize) -> io::Result<()> {
        serde_json::to_writer(&mut self.out, line)?;
        self.out.write_all(b"\n")
    }
}
