//! Reads key stores, trust stores (PEM, PKCS12 and JKS) and CRL files, recognized by their content. Input is untrusted.

use std::fs::File;
use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use p12_keystore::{KeyStore, Pkcs12Archive, Pkcs12ImportPolicy};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY as SHA1};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::crl::{CrlError, Crls};
use super::der::{SEQUENCE, Values};
use super::error::TlsConfigError;
use super::settings::TlsSettings;

/// The maximum size of a store, several times that of a bundle of all public authorities. It guards against a
/// wrong path.
const MAX_STORE_BYTES: u64 = 1 << 20;
const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
/// What the JDK puts between the password and the content in the checksum of a JKS store.
const JKS_SALT: &[u8] = b"Mighty Aphrodite";
const CONVERT_KEY: &str = "convert it with openssl pkcs8 -topk8 -v2 aes-256-cbc";

/// Why the content of a key store, a trust store or a file of CRLs cannot be used. The message is shown after the property's
/// name and the file's path.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error("it is not PEM, PKCS12 or JKS; convert other stores with keytool -importkeystore")]
    UnknownFormat,
    #[error("a PEM block has no END line")]
    PemWithoutEnd,
    #[error("a PEM block is not Base64")]
    PemNotBase64,
    #[error("it is a truncated or corrupt JKS store")]
    CorruptJks,
    #[error("it is a truncated or corrupt CRL")]
    CorruptCrl,
    #[error("cannot decrypt the key: ssl.key.password is wrong or missing")]
    WrongJksKeyPassword,
    #[error("the key is encrypted, and ssl.key.password is not set")]
    NoKeyPassword,
    #[error("the key is not RSA, ECDSA or Ed25519")]
    UnsupportedKey,
    #[error("the key has OpenSSL's traditional encryption, which is not supported; {CONVERT_KEY}")]
    TraditionalEncryption,
    #[error("cannot decrypt the key: ssl.key.password is wrong; if it is right, {CONVERT_KEY}")]
    WrongPemKeyPassword,
    #[error("{0} is not set")]
    NoPassword(&'static str),
    #[error("{0} is wrong or missing")]
    WrongPkcs12Password(&'static str),
    #[error("{0} is wrong, or the file is corrupt")]
    WrongJksChecksum(&'static str),
    #[error(
        "cannot read it as PKCS12 with {property} for both the store and its key: {error}; if it is encrypted with RC4 or 128-bit \
         RC2, convert it with keytool -importkeystore"
    )]
    Pkcs12 { property: &'static str, error: Box<p12_keystore::error::Error> },
    #[error("cannot read it as JKS: {0}")]
    Jks(jks::KeyStoreError),
    #[error("it holds no private key; is it a trust store?")]
    NoPrivateKey,
    #[error("it holds no valid certificate")]
    NoValidCertificate,
    #[error(
        "none of its certificates is marked as trusted, so Java trusts none; use them as a PEM file, or add them with keytool \
         -importcert"
    )]
    NoneTrusted,
    #[error("it holds no CRL; use PEM or DER")]
    NoCrl,
    #[error("CRL {number} {error}")]
    Crl { number: usize, error: CrlError },
}

pub(super) type Certificates = Vec<CertificateDer<'static>>;

/// A private key and its certificate chain.
pub(super) struct Identity {
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) chain: Certificates,
    /// The name of the `ssl.*` property from which the certificate chain was read.
    pub(super) property: &'static str,
}

/// The key store, if one is configured.
pub(super) fn identity(settings: &TlsSettings) -> Result<Option<Identity>, TlsConfigError> {
    let key = read_one(settings, &["ssl.keystore.key", "ssl.key.location", "ssl.keystore.location"])?;
    let chain = read_one(settings, &["ssl.keystore.certificate.chain", "ssl.certificate.location"])?;
    let Some((property, bytes)) = key else {
        return chain.map_or(Ok(None), |(property, _)| {
            Err(settings.error(property, "its key is missing; set ssl.keystore.key"))
        });
    };
    let (password, key_password) = (settings.get("ssl.keystore.password"), settings.get("ssl.key.password"));
    let (key, own) =
        key_store(&bytes, password, key_password).map_err(|reason| settings.error(property, reason))?;
    let (property, chain) = match chain {
        Some((property, bytes)) => {
            (property, pem_certificates(&bytes).map_err(|why| settings.error(property, why))?)
        }
        None => (property, own),
    };
    if chain.is_empty() {
        return Err(settings.error(property, "there is no certificate for the private key"));
    }
    Ok(Some(Identity { key, chain, property }))
}

/// Reads the trust store, if one is configured, and returns it with the property that names it. As in Java, a store without
/// a trusted certificate is an error only if it is used to verify peers.
pub(super) fn trusted(
    settings: &TlsSettings,
    verifies_peers: bool,
) -> Result<Option<(&'static str, Certificates)>, TlsConfigError> {
    let Some((property, bytes)) =
        read_one(settings, &["ssl.truststore.certificates", "ssl.truststore.location"])?
    else {
        return Ok(None);
    };
    match trust_store(&bytes, settings.get("ssl.truststore.password")) {
        Ok(certificates) if certificates.is_empty() => {
            Err(settings.error(property, "it holds no certificate"))
        }
        Ok(certificates) => Ok(Some((property, certificates))),
        Err(StoreError::NoneTrusted) if !verifies_peers => Ok(None),
        Err(reason) => Err(settings.error(property, reason)),
    }
}

/// The revocation lists, if they are configured.
pub(super) fn crls(settings: &TlsSettings) -> Result<Option<Crls>, TlsConfigError> {
    let Some((property, bytes)) = read_one(settings, &[TlsSettings::CRL_LOCATION])? else { return Ok(None) };
    crl_file(&bytes).map(Some).map_err(|reason| settings.error(property, reason))
}

/// Parses any number of revocation lists, as PEM or as DER.
pub(super) fn crl_file(bytes: &[u8]) -> Result<Crls, StoreError> {
    Crls::parse(match bytes {
        [SEQUENCE, 0x80..=0x84, ..] => {
            let lists = Values(bytes).checked().ok_or(StoreError::CorruptCrl)?;
            lists.map(|it| it.encoded.to_vec()).collect()
        }
        _ => {
            let blocks = pem_blocks(bytes)?.into_iter().filter(|(label, _)| *label == "X509 CRL");
            blocks.map(|(_, text)| decode(text)).collect::<Result<_, _>>()?
        }
    })
}

type Content = (&'static str, Zeroizing<Vec<u8>>);

/// Reads a store from whichever of `properties` is set: from the file that the property names, or from the property's own
/// text.
fn read_one(settings: &TlsSettings, properties: &[&'static str]) -> Result<Option<Content>, TlsConfigError> {
    let mut set = properties.iter().filter_map(|property| Some((*property, settings.get(property)?)));
    let Some((property, value)) = set.next() else { return Ok(None) };
    if let Some((other, _)) = set.next() {
        return Err(settings.error(other, format_args!("{property} is set too; remove one of them")));
    }
    if !property.ends_with(".location") {
        return Ok(Some((property, value.as_bytes().to_vec().into())));
    }
    let mut bytes = Zeroizing::new(Vec::new());
    match File::open(value).and_then(|file| file.take(MAX_STORE_BYTES + 1).read_to_end(&mut bytes)) {
        Ok(count) if count as u64 > MAX_STORE_BYTES => {
            Err(settings.error(property, "it is larger than 1 MiB"))
        }
        Ok(_) => Ok(Some((property, bytes))),
        Err(error) => Err(settings.error(property, format_args!("cannot read it: {error}"))),
    }
}

enum Format {
    Pem,
    Pkcs12,
    Jks,
}

fn format_of(bytes: &[u8]) -> Result<Format, StoreError> {
    match bytes {
        _ if bytes.starts_with(&JKS_MAGIC) => Ok(Format::Jks),
        [SEQUENCE, 0x80..=0x84, ..] => Ok(Format::Pkcs12),
        _ if bytes.windows(11).any(|window| window == b"-----BEGIN ") => Ok(Format::Pem),
        _ => Err(StoreError::UnknownFormat),
    }
}

/// Parses a key store, and returns its first private key with that key's certificate chain. The chain is empty for a PEM
/// file that has only a key.
pub(super) fn key_store(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
) -> Result<(PrivateKeyDer<'static>, Certificates), StoreError> {
    const PASSWORD: &str = "ssl.keystore.password";
    match format_of(bytes)? {
        Format::Pem => {
            Ok((pem_key(bytes, key_password)?.ok_or(StoreError::NoPrivateKey)?, pem_certificates(bytes)?))
        }
        Format::Pkcs12 => {
            let password = password.or(key_password).unwrap_or_default();
            let store = KeyStore::from_pkcs12(bytes, password, Pkcs12ImportPolicy::Strict)
                .map_err(|error| pkcs12_error(error, PASSWORD))?;
            let (_, entry) = store.private_key_chain().ok_or(StoreError::NoPrivateKey)?;
            let chain = entry.certs().iter().map(|it| it.as_der().to_vec().into()).collect();
            Ok((PrivateKeyDer::Pkcs8(entry.key().as_der().to_vec().into()), chain))
        }
        Format::Jks => {
            let password = password.ok_or(StoreError::NoPassword(PASSWORD))?;
            let store = jks(bytes, Some(password), PASSWORD)?;
            let alias = store.aliases().into_iter().filter(|alias| store.is_private_key_entry(alias)).min();
            let entry = store
                .get_private_key_entry(
                    &alias.ok_or(StoreError::NoPrivateKey)?,
                    &utf16(key_password.unwrap_or(password)),
                )
                .map_err(|_| StoreError::WrongJksKeyPassword)?;
            let chain = entry.certificate_chain.into_iter().map(|it| it.content.into()).collect();
            Ok((PrivateKeyDer::Pkcs8(entry.private_key.into()), chain))
        }
    }
}

/// Parses a trust store. As in Java, a key's entry makes its own certificate trusted, but not the rest of its
/// chain.
pub(super) fn trust_store(bytes: &[u8], password: Option<&str>) -> Result<Certificates, StoreError> {
    const PASSWORD: &str = "ssl.truststore.password";
    match format_of(bytes)? {
        Format::Pem => pem_certificates(bytes),
        Format::Pkcs12 => {
            let Pkcs12Archive { keys, certs, .. } =
                Pkcs12Archive::from_pkcs12(bytes, password.unwrap_or_default())
                    .map_err(|error| pkcs12_error(error, PASSWORD))?;
            let mut trusted = certs
                .iter()
                .filter(|bag| bag.trusted || bag.local_key_id.is_some() && !keys.is_empty())
                .peekable();
            if trusted.peek().is_none() && !certs.is_empty() {
                return Err(StoreError::NoneTrusted);
            }
            Ok(trusted.map(|bag| bag.cert.as_der().to_vec().into()).collect())
        }
        Format::Jks => {
            let store = jks(bytes, password, PASSWORD)?;
            let certificate = |alias: &String| match store.get_trusted_certificate_entry(alias) {
                Ok(entry) => Some(entry.certificate),
                Err(_) => store.get_private_key_entry_certificate_chain(alias).ok()?.into_iter().next(),
            };
            Ok(store.aliases().iter().filter_map(certificate).map(|it| it.content.into()).collect())
        }
    }
}

fn pkcs12_error(error: p12_keystore::error::Error, property: &'static str) -> StoreError {
    match error {
        p12_keystore::error::Error::MacError(_) => StoreError::WrongPkcs12Password(property),
        error => StoreError::Pkcs12 { property, error: Box::new(error) },
    }
}

/// Parses a JKS store. Without a password its integrity is not checked, as in Java.
fn jks(bytes: &[u8], password: Option<&str>, property: &'static str) -> Result<jks::KeyStore, StoreError> {
    check_jks_lengths(bytes).ok_or(StoreError::CorruptJks)?;
    // The integrity of a JKS store is checked here, because the `jks` crate's own check supports only passwords in ISO
    // 8859-1.
    if let Some(password) = password {
        let (content, checksum) = bytes.split_at(bytes.len().saturating_sub(SHA1.output_len()));
        let mut digest = Context::new(&SHA1);
        [&utf16(password), JKS_SALT, content].into_iter().for_each(|part| digest.update(part));
        if digest.finish().as_ref() != checksum {
            return Err(StoreError::WrongJksChecksum(property));
        }
    }
    let options = jks::KeyStoreOptions { password_bytes: <[u8]>::to_vec, ..Default::default() };
    let mut store = jks::KeyStore::with_options(options);
    match store.load(bytes, &[]) {
        Ok(()) | Err(jks::KeyStoreError::InvalidDigest) => Ok(store),
        Err(error) => Err(StoreError::Jks(error)),
    }
}

/// The `jks` crate allocates by the lengths in a file, so they are compared with the file first.
fn check_jks_lengths(mut bytes: &[u8]) -> Option<()> {
    fn number(bytes: &mut &[u8], width: usize) -> Option<usize> {
        Some(bytes.split_off(..width)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }
    fn skip(bytes: &mut &[u8], length_width: usize) -> Option<()> {
        let length = number(bytes, length_width)?;
        bytes.split_off(..length).map(drop)
    }
    let bytes = &mut bytes;
    let (_magic, version, entries) = (number(bytes, 4)?, number(bytes, 4)?, number(bytes, 4)?);
    for _ in 0..entries {
        let (tag, _alias, _time) = (number(bytes, 4)?, skip(bytes, 2)?, bytes.split_off(..8)?);
        let certificates = if tag == 1 { skip(bytes, 4).and_then(|()| number(bytes, 4))? } else { 1 };
        for _ in 0..certificates {
            if version == 2 {
                skip(bytes, 2)?;
            }
            skip(bytes, 4)?;
        }
    }
    Some(())
}

/// Encodes a password as big-endian UTF-16, as JKS key stores do.
fn utf16(password: &str) -> Zeroizing<Vec<u8>> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>().into()
}

/// Splits PEM text into the label and the content of each block. A property's value may have spaces for line ends, which PEM
/// parsers reject.
fn pem_blocks(bytes: &[u8]) -> Result<Vec<(&str, &str)>, StoreError> {
    let blocks =
        bytes.utf8_chunks().flat_map(|chunk| chunk.valid().split("-----BEGIN ").skip(1)).map(|block| {
            let (label, rest) = block.split_once("-----")?;
            Some((label, rest.split_once("-----END ")?.0))
        });
    blocks.collect::<Option<_>>().ok_or(StoreError::PemWithoutEnd)
}

fn decode(text: &str) -> Result<Vec<u8>, StoreError> {
    let text = Zeroizing::new(text.split_whitespace().collect::<String>());
    STANDARD.decode(text.as_bytes()).map_err(|_| StoreError::PemNotBase64)
}

fn pem_certificates(bytes: &[u8]) -> Result<Certificates, StoreError> {
    let blocks = pem_blocks(bytes)?.into_iter().filter(|(label, _)| *label == "CERTIFICATE");
    blocks.map(|(_, text)| Ok(decode(text)?.into())).collect()
}

fn pem_key(bytes: &[u8], password: Option<&str>) -> Result<Option<PrivateKeyDer<'static>>, StoreError> {
    let Some((label, text)) =
        pem_blocks(bytes)?.into_iter().find(|(label, _)| label.ends_with("PRIVATE KEY"))
    else {
        return Ok(None);
    };
    if text.contains("Proc-Type") {
        return Err(StoreError::TraditionalEncryption);
    }
    let der = decode(text)?;
    Ok(Some(match label {
        "PRIVATE KEY" => PrivateKeyDer::Pkcs8(der.into()),
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(der.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(der.into()),
        "ENCRYPTED PRIVATE KEY" => {
            let password = password.ok_or(StoreError::NoKeyPassword)?;
            let archive = Pkcs12Archive::from_pkcs12(&as_pkcs12(&der), password).ok();
            let bag = archive
                .and_then(|archive| archive.keys.into_iter().next())
                .ok_or(StoreError::WrongPemKeyPassword)?;
            PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())
        }
        _ => return Err(StoreError::UnsupportedKey),
    }))
}

/// Wraps an encrypted PKCS#8 key in a PKCS12 file (RFC 7292), so that the PKCS12 reader can decrypt it. That reader also
/// supports PBE-SHA1-3DES, which Kafka needs on older JDKs, and it limits the cost of key derivation.
fn as_pkcs12(key: &[u8]) -> Vec<u8> {
    const VERSION_3: &[u8] = b"\x02\x01\x03";
    const DATA_OID: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    const SHROUDED_KEY_OID: &[u8] = b"\x06\x0b\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";
    const EXPLICIT: u8 = 0xa0;
    const OCTET_STRING: u8 = 0x04;
    let tagged = |tag: u8, content: &[u8]| {
        let length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
        match content.len() {
            short @ ..0x80 => [&[tag, short as u8], content].concat(),
            _ => [&[tag, 0x80 | length.len() as u8], &length[..], content].concat(),
        }
    };
    let pair = |first: &[u8], second: &[u8]| tagged(SEQUENCE, &[first, second].concat());
    let list_of =
        |item: &[u8]| pair(DATA_OID, &tagged(EXPLICIT, &tagged(OCTET_STRING, &tagged(SEQUENCE, item))));
    pair(VERSION_3, &list_of(&list_of(&pair(SHROUDED_KEY_OID, &tagged(EXPLICIT, key)))))
}
