//! Finds the JSON objects that follow each other in the body of a request with a stream of messages.

use bytes::Bytes;
use oarlock_grpc::{OverBudget, Upload};

/// The part of a body that has arrived and was not taken yet.
#[derive(Debug)]
pub(super) struct Objects {
    /// The beginning of the present object, which was scanned.
    scanned: Upload,
    /// The rest of the last frame.
    arrived: Bytes,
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

/// Why a body gives no further objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ObjectError {
    /// Something else than white space is outside of all objects.
    #[error("a JSON object is expected, not {:?}", char::from(*.0))]
    NoObject(u8),
    #[error(transparent)]
    OverBudget(#[from] OverBudget),
}

impl Objects {
    pub(super) const fn new(scanned: Upload) -> Self {
        Self { scanned, arrived: Bytes::new(), depth: 0, in_string: false, after_backslash: false }
    }

    /// Takes a frame, after [`next`](Self::next) has returned `None`.
    pub(super) fn push(&mut self, data: Bytes) {
        self.arrived = data;
    }

    /// The bytes of an object that is not complete.
    pub(super) const fn pending(&self) -> usize {
        self.scanned.len()
    }

    /// Frees the bytes that have arrived.
    pub(super) fn clear(&mut self) {
        drop(self.scanned.take());
        self.arrived = Bytes::new();
    }

    /// Takes the next object if it is complete. Looks at each byte once.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, ObjectError> {
        for (at, byte) in self.arrived.iter().enumerate() {
            if self.in_string {
                self.in_string = self.after_backslash || *byte != b'"';
                self.after_backslash = !self.after_backslash && *byte == b'\\';
                continue;
            }

            match byte {
                b'{' => self.depth += 1,
                _ if self.depth == 0 && !is_blank(*byte) => {
                    return Err(ObjectError::NoObject(*byte));
                }
                b'"' => self.in_string = true,
                b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        self.scanned.push(&self.arrived[..=at], 0)?;
                        self.arrived = self.arrived.slice(at + 1..); // frees the frame with its last byte
                        return Ok(Some(self.scanned.take()?.0));
                    }
                }
                _ => {}
            }
        }

        let rest = std::mem::take(&mut self.arrived);
        if self.depth > 0 {
            self.scanned.push(&rest, 0)?; // otherwise it is white space alone
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(pieces: &[&[u8]]) -> Result<(Vec<String>, usize), ObjectError> {
        let (mut objects, mut found) =
            (Objects::new(oarlock_grpc::RequestBudget::new(1 << 20).upload()), Vec::new());
        for piece in pieces {
            objects.push(Bytes::copy_from_slice(piece));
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
            assert_eq!(split(&[body.as_bytes()]), Err(ObjectError::NoObject(wrong)), "{body}");
        }
    }
}
