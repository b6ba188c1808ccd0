//! CRC-32C for processors with 256-bit carry-less multiplication (AMD from Zen 3, Intel from Alder Lake). `crc-fast` uses
//! that instruction only together with AVX-512, and without AVX-512 it is less than half as fast as this code.
//!
//! Method: the input is read in rows of several 64-byte blocks. The `crc32` instruction handles the first half of each block
//! while the multiplier handles the second. The CRC of the first half is added to the beginning of the second, and so
//! replaces the first half. The second halves are folded: multiplied by a power of x that moves them one row forward, and
//! added to that row. The one row that remains has the same CRC as the whole input.

use std::arch::x86_64::{
    __m256i, _mm_crc32_u8, _mm_crc32_u64, _mm256_clmulepi64_epi128, _mm256_extract_epi64, _mm256_setr_epi64x,
    _mm256_setzero_si256, _mm256_xor_si256,
};

use super::x_to_the;

/// Half of a 64-byte block, as four words.
type Half = [[u8; 8]; 4];
/// The number of 64-byte blocks in a row, which is the input of one CRC folding step. That many multiplications are in
/// flight at once.
const PAIRS: usize = 4;
const ROW_BYTES: usize = PAIRS * 2 * size_of::<Half>();
/// The CRC folding constants, which move the first and the second word of 16 bytes forward by one row of blocks. With
/// reversed bits, the product of 64 and 32 bits lands 33 bits ahead, so 33 is subtracted from the exponent.
const FOLD: [i64; 2] =
    [x_to_the(8 * ROW_BYTES as u64 + 64 - 33) as i64, x_to_the(8 * ROW_BYTES as u64 - 33) as i64];

/// Adds `bytes` to the running CRC-32C `state`. Returns `None` if the processor lacks AVX2 or VPCLMULQDQ.
#[expect(unsafe_code, reason = "calls instructions that not every processor has")]
#[inline]
pub(super) fn update(state: u32, bytes: &[u8]) -> Option<u32> {
    let is_there = is_x86_feature_detected!("avx2") && is_x86_feature_detected!("vpclmulqdq");
    // SAFETY: the processor has the features that the function enables, which is all that it asks for.
    is_there.then(|| unsafe { rows_and_rest(state, bytes) })
}

#[target_feature(enable = "avx2,vpclmulqdq")]
fn rows_and_rest(state: u32, bytes: &[u8]) -> u32 {
    let (rows, rest) = bytes.as_chunks();
    let (words, rest) = rest.as_chunks();
    let state = if rows.is_empty() { u64::from(state) } else { fold(u64::from(state), rows) };
    rest.iter().fold(sum(state, words) as u32, |state, byte| _mm_crc32_u8(state, *byte))
}

#[target_feature(enable = "avx2,vpclmulqdq")]
fn fold(mut state: u64, rows: &[[u8; ROW_BYTES]]) -> u64 {
    let by = _mm256_setr_epi64x(FOLD[0], FOLD[1], FOLD[0], FOLD[1]);
    let mut folded = [_mm256_setzero_si256(); PAIRS];
    for row in rows {
        let pairs: &[[Half; 2]] = row.as_chunks().0.as_chunks().0.as_chunks().0;
        for (folded, [first, second]) in folded.iter_mut().zip(pairs) {
            let first = _mm256_setr_epi64x(sum(std::mem::take(&mut state), first) as i64, 0, 0, 0);
            let moved = _mm256_xor_si256(
                _mm256_clmulepi64_epi128::<0x00>(*folded, by),
                _mm256_clmulepi64_epi128::<0x11>(*folded, by),
            );
            *folded = _mm256_xor_si256(moved, _mm256_xor_si256(first, load(second)));
        }
    }
    for second in folded {
        state = sum(sum(state, &Half::default()), &store(second));
    }
    state
}

#[target_feature(enable = "avx2")]
fn sum(mut state: u64, words: &[[u8; 8]]) -> u64 {
    for word in words {
        state = _mm_crc32_u64(state, u64::from_le_bytes(*word));
    }
    state
}

#[target_feature(enable = "avx2")]
fn load(half: &Half) -> __m256i {
    let word = |index: usize| i64::from_le_bytes(half[index]);
    _mm256_setr_epi64x(word(0), word(1), word(2), word(3))
}

#[target_feature(enable = "avx2")]
fn store(half: __m256i) -> Half {
    [
        _mm256_extract_epi64::<0>(half).to_le_bytes(),
        _mm256_extract_epi64::<1>(half).to_le_bytes(),
        _mm256_extract_epi64::<2>(half).to_le_bytes(),
        _mm256_extract_epi64::<3>(half).to_le_bytes(),
    ]
}
