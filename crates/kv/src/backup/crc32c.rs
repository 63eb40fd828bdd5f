//! CRC-32C, the checksum of `etcdctl snapshot status`. `crc32fast` has only the other polynomial.

/// Tables for slicing by 8: `TABLES[n]` has the CRC of each byte that is followed by `n` zeros.
static TABLES: [[u32; 256]; 8] = tables();

const fn tables() -> [[u32; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = (byte as u32, 0);
        while bit < 8 {
            crc = if crc & 1 == 0 { crc >> 1 } else { crc >> 1 ^ 0x82F6_3B78 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[table - 1][byte];
            tables[table][byte] = before >> 8 ^ tables[0][before as usize & 0xFF];
            byte += 1;
        }
        table += 1;
    }
    tables
}

/// The checksum of bytes that arrive in pieces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crc32c(u32);

impl Crc32c {
    pub(super) fn new() -> Self {
        Self(!0)
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        let (eights, rest) = bytes.as_chunks::<8>();
        for eight in eights {
            let mixed = u64::from_le_bytes(*eight) ^ u64::from(self.0);
            let tables = TABLES.iter().rev().zip(mixed.to_le_bytes());
            self.0 = tables.fold(0, |crc, (table, byte)| crc ^ table[usize::from(byte)]);
        }
        for byte in rest {
            self.0 = self.0 >> 8 ^ TABLES[0][usize::from(self.0 as u8 ^ byte)];
        }
    }

    pub(super) fn finish(self) -> u32 {
        !self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check value of the CRC catalogue (CRC-32/ISCSI), and an example of RFC 3720, appendix B.4.
    #[test]
    fn known_bytes_have_their_known_checksums() {
        let of = |bytes: &[u8], piece: usize| {
            let mut crc = Crc32c::new();
            bytes.chunks(piece).for_each(|piece| crc.update(piece));
            crc.finish()
        };
        for piece in 1..33 {
            assert_eq!(of(b"123456789", piece), 0xE306_9283);
            assert_eq!(of(&[0xFF; 32], piece), 0x62A8_AB43);
        }
    }
}
