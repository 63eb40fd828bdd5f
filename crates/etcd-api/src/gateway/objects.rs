//! Finds the JSON objects that follow each other in the body of a request with a stream of messages.

use bytes::{Bytes, BytesMut};

/// The part of a body that has arrived and was not taken yet.
#[derive(Debug, Default)]
pub(super) struct Objects {
    arrived: BytesMut,
    /// The number of bytes in `arrived` that were scanned.
    seen: usize,
    /// The braces and brackets that are open.
    depth: usize,
    in_string: bool,
    after_backslash: bool,
}

/// Whether a byte means nothing outside of an object: white space, and the byte order mark that editors on Windows put
/// in front.
pub(super) fn is_blank(byte: u8) -> bool {
    byte.is_ascii_whitespace() || b"\xef\xbb\xbf".contains(&byte)
}

/// Something else than white space is outside of all objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a JSON object is expected, not {:?}", char::from(*.0))]
pub(super) struct NoObject(u8);

impl Objects {
    pub(super) fn push(&mut self, data: &[u8]) {
        self.arrived.extend_from_slice(data);
    }

    /// The bytes of an object that is not complete.
    pub(super) fn pending(&self) -> usize {
        self.arrived.len()
    }

    /// Takes the next object if it is complete. Looks at each byte once.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, NoObject> {
        while let Some(byte) = self.arrived.get(self.seen) {
            self.seen += 1;
            if self.in_string {
                self.in_string = self.after_backslash || *byte != b'"';
                self.after_backslash = !self.after_backslash && *byte == b'\\';
                continue;
            }
            match byte {
                b'{' => self.depth += 1,
                _ if self.depth == 0 && !is_blank(*byte) => {
                    return Err(NoObject(*byte));
                }
                b'"' => self.in_string = true,
                b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        let object = self.arrived.split_to(self.seen).freeze();
                        self.seen = 0;
                        return Ok(Some(object));
                    }
                }
                _ => {}
            }
        }
        if self.depth == 0 {
            self.arrived.clear(); // white space alone
            self.seen = 0;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(pieces: &[&[u8]]) -> Result<(Vec<String>, usize), NoObject> {
        let (mut objects, mut found) = (Objects::default(), Vec::new());
        for piece in pieces {
            objects.push(piece);
            while let Some(object) = objects.next()? {
                found.push(String::from_utf8_lossy(&object).trim().to_owned());
            }
        }
        Ok((found, objects.pending()))
    }

    #[test]
    fn objects_are_found_wherever_the_pieces_end() {
        let body = br#" {"a":"}\"{\\"} {"b":[{}, {"c":"\\\\"}]}{} "#;
        let expected = [r#"{"a":"}\"{\\"}"#, r#"{"b":[{}, {"c":"\\\\"}]}"#, "{}"];
        for cut in 0..body.len() {
            let (found, pending) = split(&[&body[..cut], &body[cut..]]).expect("objects");
            assert_eq!((found, pending), (expected.map(String::from).to_vec(), 0), "cut at {cut}");
        }
        let bytes: Vec<_> = body.chunks(1).collect();
        assert_eq!(split(&bytes).expect("objects").0, expected);
        assert_eq!(split(&[b"{} {\"a\":"]).expect("one"), (vec!["{}".to_owned()], 6));
    }

    #[test]
    fn anything_else_is_refused_at_once() {
        for (body, wrong) in [("[{}]", b'['), ("{}}", b'}'), ("  x", b'x'), ("{},{}", b',')] {
            assert_eq!(split(&[body.as_bytes()]), Err(NoObject(wrong)), "{body}");
        }
    }
}
