//! Takes the place of the Kerberos library in a build without the feature `gssapi`: no context can be made.

use super::Initiator;
use crate::sasl::error::KerberosError;

const ABSENT: &str = "this build of weir lacks the Cargo feature gssapi";

#[derive(Debug)]
pub(super) enum Context {}

impl Context {
    pub(super) fn acceptor(_: &str, _: Option<&str>) -> Result<Self, KerberosError> {
        Err(KerberosError::Unavailable(ABSENT.to_owned()))
    }

    pub(super) fn initiator(initiator: &Initiator, _: &str) -> Result<Self, KerberosError> {
        let Initiator { service: _service, principal: _principal, keytab: _keytab, ticket_cache: _cache } =
            initiator;
        Err(KerberosError::Unavailable(ABSENT.to_owned()))
    }

    pub(super) fn step(&mut self, _: &[u8]) -> Result<(Vec<u8>, bool), KerberosError> {
        match *self {}
    }

    pub(super) fn peer(&self) -> &str {
        match *self {}
    }

    pub(super) fn wrap(&self, _: &[u8]) -> Result<Vec<u8>, KerberosError> {
        match *self {}
    }

    pub(super) fn unwrap(&self, _: &[u8]) -> Result<Vec<u8>, KerberosError> {
        match *self {}
    }
}

pub(super) fn default_realm() -> String {
    String::new()
}
