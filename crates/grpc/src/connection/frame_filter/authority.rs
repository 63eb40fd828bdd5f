//! Replaces an `:authority` that `h2` would refuse, in a block of HPACK (RFC 7541).
//!
//! etcd ignores the authority, and its clients send a URL, `#initially=[…]`, or a list of addresses. The replacement is
//! never longer than the original. So the server's table keeps every entry that the client's has, at the same index.

use axum::http::uri::Authority;

/// The index of `:authority` in the static table (appendix A).
const AUTHORITY: usize = 1;
/// The value `-` with its length. No `--host-whitelist` has that name.
const REPLACEMENT: [u8; 2] = [1, b'-'];

/// The characters of the Huffman code (appendix B) with codes of 5 to 13 bits, by length and code. The code is
/// canonical, and no valid authority has other characters.
const HUFFMAN: [&[u8]; 9] = [
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];
const SHORTEST_CODE: usize = 5;

/// Corrects the first authority in `block`, moves the bytes after it forward, and returns how many bytes are left over
/// at the end. `None` if nothing was changed.
pub(super) fn correct(block: &mut [u8]) -> Option<usize> {
    let mut at = 0;
    let (remove_from, replacement) = loop {
        let field = at;
        let first = *block.get(at)?;
        let prefix = match first {
            0x80.. => 7,      // a complete field from the table
            0x40..=0x7f => 6, // a name from the table or as text, with a value to add to the table
            0x20..=0x3f => 5, // a new size of the table
            0x00..=0x1f => 4, // a name, with a value that is not added to the table
        };
        let index = integer(block, &mut at, prefix)?;
        match first {
            0x80.. if index == AUTHORITY => break (field, &[][..]), // the static table's value is empty
            0x80.. | 0x20..=0x3f => continue,
            _ => {}
        }

        let is_authority = match index {
            0 => string(block, &mut at)?.text().is_some_and(|name| name == b":authority"),
            index => index == AUTHORITY,
        };
        let start = at;
        let value = string(block, &mut at)?;
        if !is_authority {
            continue;
        }

        if value.text().is_some_and(|text| Authority::try_from(text).is_ok()) {
            return None;
        }
        match (value.bytes.is_empty(), prefix) {
            (false, _) => break (start, &REPLACEMENT[..]),
            (true, 4) => break (field, &[][..]),
            (true, _) => return None, // an entry of the table can neither grow nor be left out
        }
    };

    let end = remove_from + replacement.len();
    block[remove_from..end].copy_from_slice(replacement);
    block.copy_within(at.., end);
    Some(at - end)
}

/// Reads an integer whose first byte has `prefix` bits (section 5.1), and advances `at` behind it.
fn integer(bytes: &[u8], at: &mut usize, prefix: u32) -> Option<usize> {
    let most = (1 << prefix) - 1;
    let mut value = next_byte(bytes, at)? & most;
    if value < most {
        return Some(value);
    }

    for shift in [0, 7, 14] {
        let byte = next_byte(bytes, at)?;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None // longer than any frame that is checked
}

fn next_byte(bytes: &[u8], at: &mut usize) -> Option<usize> {
    let byte = *bytes.get(*at)?;
    *at += 1;
    Some(usize::from(byte))
}

/// A string literal (section 5.2).
struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

/// Reads a string, and advances `at` behind it.
fn string<'a>(bytes: &'a [u8], at: &mut usize) -> Option<Literal<'a>> {
    let is_huffman = bytes.get(*at)? & 0x80 != 0;
    let len = integer(bytes, at, 7)?;
    let bytes = bytes.get(*at..)?.get(..len)?;
    *at += len;
    Some(Literal { is_huffman, bytes })
}

impl Literal<'_> {
    /// `None` if a character is not in [`HUFFMAN`].
    fn text(&self) -> Option<Vec<u8>> {
        if !self.is_huffman {
            return Some(self.bytes.to_vec());
        }
        let bits = self.bytes.iter().flat_map(|byte| (0..8).rev().map(move |bit| byte >> bit & 1));

        let mut text = Vec::new();
        // The bits read so far, less the first code of their length.
        let mut rank = 0;
        let mut len = 0;
        for bit in bits {
            rank = rank << 1 | usize::from(bit);
            len += 1;
            if len < SHORTEST_CODE {
                continue;
            }

            let characters = HUFFMAN.get(len - SHORTEST_CODE)?;
            match characters.get(rank) {
                Some(character) => {
                    text.push(*character);
                    rank = 0;
                    len = 0;
                }
                None => rank -= characters.len(),
            }
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of appendix C.4 and C.6, and `:authority`.
    #[test]
    fn huffman_code_is_read_as_the_standard_has_it() {
        for (code, text) in [
            (&b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"[..], "www.example.com"),
            (b"\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf", "custom-value"),
            (
                b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3",
                "https://www.example.com",
            ),
            (b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f", ":authority"),
            (b"\xff\xdf\xff\x3f", "[]"),
        ] {
            assert_eq!(Literal { is_huffman: true, bytes: code }.text(), Some(text.into()));
        }
    }
}
