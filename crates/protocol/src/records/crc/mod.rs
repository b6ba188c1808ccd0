//! CRC-32C (Castagnoli), incremental: the checksum of batches and of most of Kafka's files.

#[cfg(target_arch = "x86_64")]
mod avx2;

use std::io::IoSlice;

use crc_fast::{CrcAlgorithm, Digest};

use super::header::{BatchHeader, CRC_COVERED_HEADER_BYTES};

/// An incremental CRC-32C. Feeding slices in any split gives the same value as feeding their concatenation.
#[derive(Debug, Clone, Copy)]
pub struct Crc32c(u32);

impl Crc32c {
    /// Starts a checksum over no bytes.
    #[must_use]
    pub fn new() -> Self {
        Self(u32::MAX)
    }

    /// Adds bytes to the checksum.
    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        #[cfg(target_arch = "x86_64")]
        if !is_x86_feature_detected!("avx512vl")
            && let Some(state) = avx2::update(self.0, bytes)
        {
            self.0 = state;
            return;
        }
        self.0 = update(self.0, bytes);
    }

    /// The checksum of all bytes so far; more may be added afterwards.
    #[must_use]
    pub fn value(&self) -> u32 {
        !self.0
    }

    /// The checksum of one slice.
    #[must_use]
    pub fn of(bytes: &[u8]) -> u32 {
        let mut crc = Self::new();
        crc.update(bytes);
        crc.value()
    }
}

impl Default for Crc32c {
    fn default() -> Self {
        Self::new()
    }
}

/// Updates a CRC state with `bytes`. Works on any processor.
fn update(state: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(state));
    digest.update(bytes);
    digest.get_state() as u32
}

/// The CRC that a batch with this header and body must carry: over the header from its attributes on, then the body.
/// `base_offset`, `partition_leader_epoch` and `header.crc` itself are not covered.
#[must_use]
pub fn crc_of(header: &BatchHeader, body: &[IoSlice<'_>]) -> u32 {
    let mut crc = Crc32c::new();
    crc.update(&header.crc_covered_bytes());
    for slice in body {
        crc.update(slice);
    }
    crc.value()
}

/// Computes a batch's CRC after the header bytes that the CRC covers change from `old` to `new`. Because CRCs are linear,
/// this does not read the body and takes time logarithmic in its length. `old_crc` must be the batch's correct CRC with the
/// header `old`.
pub(super) fn exchange_header(
    old_crc: u32,
    old: &[u8; CRC_COVERED_HEADER_BYTES],
    new: &[u8; CRC_COVERED_HEADER_BYTES],
    body_length_bytes: u64,
) -> u32 {
    // The CRC's initial value and final inversion cancel out. So the difference of the old and the new CRC is the difference
    // of the two headers, as a polynomial, shifted by the length of the body.
    let difference = Crc32c::of(old) ^ Crc32c::of(new);
    old_crc ^ multiply(difference, x_to_the(8 * body_length_bytes))
}

/// The CRC-32C (Castagnoli) polynomial. Like all polynomials in this module, it has its bits reversed: bit 31 is x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Multiplies the polynomials a and b modulo the CRC-32C polynomial.
const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        if a & (1 << 31) != 0 {
            product ^= b;
        }
        a <<= 1;
        b = if b & 1 == 0 { b >> 1 } else { (b >> 1) ^ POLYNOMIAL };
    }
    product
}

/// A table of the powers x^(2^k) modulo the CRC-32C polynomial, indexed by k.
const POWERS: [u32; 64] = {
    let mut powers = [0; 64];
    // Start with the polynomial x¹, in reversed bit order.
    let mut power = 1 << 30;
    let mut k = 0;
    while k < powers.len() {
        powers[k] = power;
        power = multiply(power, power);
        k += 1;
    }
    powers
};

/// Computes x^bits, the factor that shifts a CRC by that many bits.
const fn x_to_the(mut bits: u64) -> u32 {
    let mut product = 1 << 31;
    while bits != 0 {
        product = multiply(product, POWERS[bits.trailing_zeros() as usize]);
        bits &= bits - 1;
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_the_nine_digits_is_the_standard_one() {
        assert_eq!(Crc32c::of(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn every_implementation_agrees_with_the_definition_at_every_length_and_alignment() {
        let bytes: Vec<u8> =
            (0..2000_u32).map(|at| (at * at).wrapping_mul(0x9e37_79b9).to_be_bytes()[0]).collect();
        for from in 0..64 {
            let start = (from as u32).wrapping_mul(0x85eb_ca6b);
            let mut expected = start;
            for to in from..bytes.len() {
                assert_eq!(update(start, &bytes[from..to]), expected, "{from}..{to}");
                #[cfg(target_arch = "x86_64")]
                if let Some(state) = avx2::update(start, &bytes[from..to]) {
                    assert_eq!(state, expected, "{from}..{to}");
                }
                expected = multiply(expected ^ u32::from(bytes[to]), x_to_the(8));
            }
        }
    }
}
