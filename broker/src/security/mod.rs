//! Who may connect and what they may do: TLS, SASL, authorization and quotas.

pub(crate) mod authorizer;

pub(crate) mod sasl;
