//! Splits DER into its values without allocating, so that nothing is parsed in depth before its signature is verified.
//! Input is untrusted.

use std::ops::Range;

use x509_parser::der_parser::asn1_rs::{Any, FromDer};

pub(super) const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(super) const SEQUENCE: u8 = 0x30;
/// The DER tag byte of a constructed value with the context-specific tag `[0]`. Add `n` to get the tag `[n]`.
pub(super) const CONTEXT: u8 = 0xa0;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Value<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The complete DER encoding of this value, including its tag and its length.
    pub(super) encoded: &'a [u8],
}

impl Value<'_> {
    /// The value's byte range in `whole`, which it must have been read from.
    pub(super) fn position_in(&self, whole: &[u8]) -> Range<usize> {
        let start = self.encoded.as_ptr().addr() - whole.as_ptr().addr();
        start..start + self.encoded.len()
    }
}

/// An iterator over consecutive DER values in a byte slice. It stops at a malformed value, which [`Values::end`] reports.
#[derive(Debug, Clone, Copy)]
pub(super) struct Values<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Values<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let (rest, any) = Any::from_der(self.0).ok()?;
        let encoded = self.0.split_off(..self.0.len() - rest.len())?;
        Some(Value { tag: *encoded.first()?, content: any.data, encoded })
    }
}

impl<'a> Values<'a> {
    /// Parses `bytes` as exactly one DER SEQUENCE, and returns the values inside it.
    pub(super) fn of_sequence(bytes: &'a [u8]) -> Option<Self> {
        let mut outer = Values(bytes);
        let sequence = outer.tagged(SEQUENCE)?;
        outer.end().map(|()| Values(sequence.content))
    }

    /// Takes the next value if it has this tag.
    pub(super) fn tagged(&mut self, tag: u8) -> Option<Value<'a>> {
        if self.0.first() == Some(&tag) { self.next() } else { None }
    }

    /// Checks that all bytes were consumed; `None` if some are left.
    pub(super) fn end(&self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    /// Returns this sequence of DER values if all of them are well-formed.
    pub(super) fn checked(self) -> Option<Self> {
        let mut rest = self;
        rest.by_ref().for_each(drop);
        rest.end().map(|()| self)
    }

    /// Reads the next DER value as a bit string that has no unused bits, and returns its bytes.
    fn bits(&mut self) -> Option<&'a [u8]> {
        self.tagged(BIT_STRING)?.content.strip_prefix(&[0])
    }
}

/// The outer structure of a certificate or a CRL: its signed content and its signature.
#[derive(Debug, Clone, Copy)]
pub(super) struct Signed<'a> {
    pub(super) body: Value<'a>,
    /// The content of the signature's AlgorithmIdentifier.
    pub(super) algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
}

impl<'a> Signed<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut parts = Values::of_sequence(der)?;
        let (body, algorithm) = (parts.tagged(SEQUENCE)?, parts.tagged(SEQUENCE)?.content);
        let signature = parts.bits()?;
        parts.end().map(|()| Signed { body, algorithm, signature })
    }
}

/// A public key and its algorithm, as an X.509 SubjectPublicKeyInfo holds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PublicKey<'a> {
    /// The content of the key's AlgorithmIdentifier.
    pub(super) algorithm: &'a [u8],
    pub(super) bits: &'a [u8],
}

/// The parts of a certificate that are needed to find its issuer and to verify its signature.
#[derive(Debug, Clone, Copy)]
pub(super) struct Outline<'a> {
    pub(super) der: &'a [u8],
    pub(super) signed: Signed<'a>,
    pub(super) serial: &'a [u8],
    pub(super) issuer: Value<'a>,
    pub(super) subject: Value<'a>,
    pub(super) key: PublicKey<'a>,
}

impl<'a> Outline<'a> {
    pub(super) fn parse(der: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(der)?;
        let mut fields = Values(signed.body.content);
        let _version = fields.tagged(CONTEXT);
        let serial = fields.tagged(INTEGER)?.content;
        fields.tagged(SEQUENCE).filter(|algorithm| algorithm.content == signed.algorithm)?;
        let (issuer, _validity) = (fields.tagged(SEQUENCE)?, fields.tagged(SEQUENCE)?);
        let (subject, mut key) = (fields.tagged(SEQUENCE)?, Values(fields.tagged(SEQUENCE)?.content));
        let key = PublicKey { algorithm: key.tagged(SEQUENCE)?.content, bits: key.bits()? };
        Some(Outline { der, signed, serial, issuer, subject, key })
    }
}
