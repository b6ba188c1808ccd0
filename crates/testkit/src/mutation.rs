//! Runs a fuzz entry on its committed corpus and on seeded mutations of it.

use std::path::Path;

use fastrand::Rng;

/// Byte values at the limits of integer types, which mutations put into fuzz inputs. `TEXT_BYTES` likewise holds the digits
/// and punctuation of text formats.
const EDGE_BYTES: &[u8] = b"\0\x01\x02\x7f\x80\xff";
const TEXT_BYTES: &[u8] = b"0123456789-+=:{}[]()\"\\\n\t ";

/// Extreme lengths and counts: as a 32-bit integer, as a varint and as text.
const NUMBERS: &[&[u8]] = &[
    &i32::MAX.to_be_bytes(),
    &i32::MIN.to_be_bytes(),
    &[0xff; 4],
    &[0; 4],
    &(1_i32 << 20).to_be_bytes(),
    &[0xff, 0xff, 0xff, 0xff, 0x07],
    b"99999999999999999999",
];

/// The files in `tests/corpus/<entry>` of the crate under test, which is the working directory, ordered by name.
pub fn corpus(entry: &str) -> Vec<Vec<u8>> {
    let directory = Path::new("tests/corpus").join(entry);
    let files = directory.read_dir().unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "{} is empty", directory.display());
    paths.iter().map(|path| std::fs::read(path).unwrap()).collect()
}

/// Calls `entry` with each input, then with [`rounds(mutations)`](crate::rounds) mutations, of each input in turn.
#[track_caller]
pub fn fuzz(inputs: &[Vec<u8>], mutations: u64, entry: fn(&[u8])) {
    inputs.iter().for_each(|input| entry(input));
    let mut rng = crate::rng();
    for (_, input) in (0..crate::rounds(mutations)).zip(inputs.iter().cycle()) {
        let mut bytes = input.clone();
        mutate(&mut bytes, &inputs[rng.usize(..inputs.len())], &mut rng);
        assert!(std::panic::catch_unwind(|| entry(&bytes)).is_ok(), "the entry panicked on {bytes:02x?}");
    }
}

/// Makes one to four random changes to `bytes`. Some of them copy from `other`.
pub fn mutate(bytes: &mut Vec<u8>, other: &[u8], rng: &mut Rng) {
    for _ in 0..rng.usize(1..=4) {
        let at = rng.usize(..=bytes.len());
        let end = (at + rng.usize(1..=64)).min(bytes.len());
        let from = rng.usize(..=other.len());
        let byte = match rng.u8(..4) {
            0 => rng.u8(..),
            1 => TEXT_BYTES[rng.usize(..TEXT_BYTES.len())],
            _ => EDGE_BYTES[rng.usize(..EDGE_BYTES.len())],
        };
        let number = NUMBERS[rng.usize(..NUMBERS.len())];
        // Half of the changes keep the length, so that a decoder gets past its framing.
        let (range, replacement) = match (rng.u8(..16), bytes.get(at)) {
            (0..=1, Some(old)) => (at..at + 1, vec![old ^ (1 << rng.u8(..8))]),
            (2..=4, Some(_)) => (at..at + 1, vec![byte]),
            (5, Some(old)) => (at..at + 1, vec![old.wrapping_add(if rng.bool() { 1 } else { 0xff })]),
            (6, _) => (at..(at + number.len()).min(bytes.len()), number.to_vec()),
            (7, _) => (at..end, vec![byte; end - at]),
            (8, _) => (at..at, number.to_vec()),
            (9, _) => (at..at, bytes[at..end].to_vec()),
            (10, _) => (at..at, other[from..other.len().min(from + 80)].to_vec()),
            (11, _) => {
                (at..bytes.len(), other[if rng.bool() { from } else { at.min(other.len()) }..].to_vec())
            }
            (12, _) => (at..bytes.len(), Vec::new()),
            (13, _) => (at..if rng.bool() { end } else { end.min(at + 1) }, Vec::new()),
            _ => (at..at, vec![byte]),
        };
        bytes.splice(range, replacement);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_grow_shrink_and_change_inputs_of_any_length() {
        let mut rng = crate::rng();
        let mut seen = [0; 3];
        for length in (0..40).cycle().take(4000) {
            let mut bytes = vec![7; length];
            mutate(&mut bytes, &[9; 3][..length % 4], &mut rng);
            if bytes != vec![7; length] {
                seen[(bytes.len().cmp(&length) as i8 + 1) as usize] += 1;
            }
        }
        crate::assert_on_fixed_seeds!(
            seen.iter().all(|count| *count > 400),
            "shorter, same length, longer: {seen:?}"
        );
    }

    #[test]
    #[should_panic(expected = "the entry panicked on")]
    fn a_panic_on_a_mutation_fails_the_test_and_shows_the_input() {
        fuzz(&[vec![1, 2, 3]], 100, |bytes| assert_eq!(bytes, [1, 2, 3]));
    }
}
