//! Access control: TLS, SASL, authorization and quotas.

pub(crate) mod authorizer;
pub(crate) mod quotas;
pub(crate) mod sasl;
pub(crate) mod tls;
pub(crate) mod tokens;
