//! Finds the characters that web pages and word processors put in place of spaces and quotes.

/// A character that looks like a part of YAML's syntax, and is none.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Pasted {
    #[error(
        "this line has a no-break space (U+{:04X}): replace it by a plain space, or put the value in plain quotes",
        u32::from(*.0)
    )]
    Space(char),
    #[error(
        "this line has the typographic quote {} (U+{:04X}): replace it by a plain quote, or put the value in plain \
         quotes",
        .0,
        u32::from(*.0)
    )]
    Quote(char),
}

/// It is also the apostrophe, so it counts only at the ends of a text.
const CLOSING_SINGLE: char = '\u{2019}';

impl Pasted {
    fn of(character: char) -> Option<Self> {
        match character {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => Some(Self::Space(character)),
            '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => Some(Self::Quote(character)),
            _ => None,
        }
    }

    /// The first such character in a text without quotes.
    pub(super) fn find(text: &str) -> Option<Self> {
        let is_enclosed = text.starts_with(CLOSING_SINGLE) || text.ends_with(CLOSING_SINGLE);
        text.chars().filter(|found| is_enclosed || *found != CLOSING_SINGLE).find_map(Self::of)
    }

    pub(super) const fn character(self) -> char {
        let (Self::Space(character) | Self::Quote(character)) = self;
        character
    }
}

/// `text` with plain spaces and quotes.
pub(super) fn retyped(text: &str) -> String {
    let plain = |character| match Pasted::of(character) {
        Some(Pasted::Space(_)) => ' ',
        Some(Pasted::Quote(_)) => '"',
        None => character,
    };
    text.chars().map(plain).collect()
}
