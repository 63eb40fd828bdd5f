//! Writes a protobuf message as JSON, in the form of etcd's answers.
//!
//! The JSON is written piece by piece from the message's bytes, so a large answer is held only once.

use std::{fmt::Write, ops::Range, str};

use axum::body::Bytes;
use base64::{Engine, engine::general_purpose::STANDARD};
use oarlock_etcd_proto::schema::{Field, Kind, Message};

/// The size from which a piece is sent, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// The part of a value that is written at once, in bytes. A multiple of 3, so that base64 needs no padding within a
/// value.
const PART_BYTES: usize = 48 << 10;

/// A message that is being written.
pub(super) struct Json {
    message: Bytes,
    /// Where the rest of the message begins.
    at: usize,
    /// The objects that are open, the innermost one last.
    open: Vec<Object>,
    /// The unwritten part of a `bytes` field.
    value: Option<Range<usize>>,
}

struct Object {
    message: &'static Message,
    end: usize,
    /// The last field, if it is a list. Its elements follow each other.
    list: Option<u32>,
    is_empty: bool,
}

/// The message is not what its schema says. Only a bug leads here: the server itself has encoded the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("oarlock: the answer does not fit its schema")]
pub(super) struct Malformed;

impl Json {
    pub(super) fn new(message: Bytes, schema: &'static Message) -> Self {
        let all = Object { message: schema, end: message.len(), list: None, is_empty: true };
        Self { message, at: 0, open: vec![all], value: None }
    }

    /// Appends JSON to `out` until that has the size of a piece, or the message ends. Returns whether it has ended.
    pub(super) fn write(&mut self, out: &mut String) -> Result<bool, Malformed> {
        self.write_until(CHUNK_BYTES, out)
    }

    /// Appends the JSON of the whole message to `out`.
    pub(super) fn write_all(mut self, out: &mut String) -> Result<(), Malformed> {
        self.write_until(usize::MAX, out).map(drop)
    }

    fn write_until(&mut self, len: usize, out: &mut String) -> Result<bool, Malformed> {
        while out.len() < len {
            if let Some(value) = self.value.take() {
                self.write_bytes(value, out);
            } else if !self.step(out)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the next field, up to its value if that is a message or bytes. Returns `false` at the end of the message.
    fn step(&mut self, out: &mut String) -> Result<bool, Malformed> {
        let Some(object) = self.open.last_mut() else { return Ok(false) };
        if self.at == object.end {
            object.close(out);
            self.open.pop();
            return Ok(!self.open.is_empty());
        }

        let end = object.end;
        let key = varint(&self.message[..end], &mut self.at)?;
        let field = u32::try_from(key >> 3).ok().and_then(|number| object.message.numbered(number));
        let field = field.ok_or(Malformed)?;
        object.begin_field(field, out);

        match key & 7 {
            0 => number(field, varint(&self.message[..end], &mut self.at)?, out)?,
            2 => {
                let len = varint(&self.message[..end], &mut self.at)?;
                let len = usize::try_from(len).ok().filter(|len| *len <= end - self.at);
                let value = self.at..self.at + len.ok_or(Malformed)?;
                self.delimited(field, value, out)?;
            }
            _ => return Err(Malformed),
        }
        Ok(true)
    }

    fn delimited(
        &mut self,
        field: &'static Field,
        value: Range<usize>,
        out: &mut String,
    ) -> Result<(), Malformed> {
        match field.kind {
            Kind::Message(message) => {
                self.open.push(Object { message, end: value.end, list: None, is_empty: true });
            }
            Kind::Bytes => {
                self.at = value.end;
                out.push('"');
                self.value = Some(value);
            }
            Kind::String => {
                self.at = value.end;
                let text = str::from_utf8(&self.message[value]).map_err(|_| Malformed)?;
                out.push_str(&serde_json::to_string(text).map_err(|_| Malformed)?);
            }
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn write_bytes(&mut self, mut value: Range<usize>, out: &mut String) {
        let part = value.start..value.end.min(value.start + PART_BYTES);
        value.start = part.end;
        STANDARD.encode_string(&self.message[part], out);
        if value.is_empty() {
            out.push('"');
        } else {
            self.value = Some(value);
        }
    }
}

impl Object {
    /// Writes what precedes a value of `field`: its name, or only a comma within a list.
    fn begin_field(&mut self, field: &Field, out: &mut String) {
        if self.list == Some(field.number) {
            out.push(',');
            return;
        }

        self.close_list(out);
        out.push(if self.is_empty { '{' } else { ',' });
        self.is_empty = false;

        // Writing to a string never fails.
        let _ = write!(out, "\"{}\":", field.name);
        if field.is_list {
            out.push('[');
            self.list = Some(field.number);
        }
    }

    fn close_list(&mut self, out: &mut String) {
        if self.list.is_some() {
            out.push(']');
            self.list = None;
        }
    }

    fn close(&mut self, out: &mut String) {
        self.close_list(out);
        out.push_str(if self.is_empty { "{}" } else { "}" });
    }
}

/// Writes a varint field. 64-bit integers become strings, because the numbers of many JSON parsers have only 53 bits.
fn number(field: &Field, bits: u64, out: &mut String) -> Result<(), Malformed> {
    let written = match field.kind {
        Kind::Int64 => write!(out, "\"{}\"", bits as i64),
        Kind::Uint64 => write!(out, "\"{bits}\""),
        Kind::Uint32 => write!(out, "{}", bits as u32),
        Kind::Bool => write!(out, "{}", bits != 0),
        Kind::Enum(names) => match names.iter().find(|(_, number)| *number == bits as i32) {
            Some((name, _)) => write!(out, "\"{name}\""),
            None => write!(out, "{}", bits as i32),
        },
        Kind::String | Kind::Bytes | Kind::Message(_) => return Err(Malformed),
    };
    written.map_err(|_| Malformed)
}

/// Reads a varint at `at`, and advances `at`.
fn varint(message: &[u8], at: &mut usize) -> Result<u64, Malformed> {
    let mut rest = message.get(*at..).ok_or(Malformed)?;
    let value = prost::encoding::decode_varint(&mut rest).map_err(|_| Malformed)?;
    *at = message.len() - rest.len();
    Ok(value)
}
