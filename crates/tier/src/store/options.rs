//! The table of store options, with their environment variables.

use super::kind::StoreKind::{self, Azure, File, Gcs, Hdfs, S3};

/// Options below this prefix are passed to the HDFS client as Hadoop properties.
pub(super) const HADOOP_PREFIX: &str = "hdfs.conf.";

/// The kind of value that an option of the remote store accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Value {
    Text,
    /// A secret option of the remote store, whose value is never shown. Credentials are read from environment variables only
    /// if no option that gives credentials is set.
    Secret,
    /// An option whose value identifies the client to the remote store, or says where its credentials are.
    Identity,
    Boolean,
    Number(u64, u64),
    Endpoint,
    /// The URL of a service that issues access tokens. If it has no scheme, `https` is assumed.
    TokenService,
}

pub(super) struct StoreOption {
    pub(super) name: &'static str,
    pub(super) kinds: &'static [StoreKind],
    pub(super) value: Value,
    /// The environment variables for this option. The first one that is set applies.
    pub(super) variables: &'static [&'static str],
}

const fn option(
    name: &'static str,
    kinds: &'static [StoreKind],
    value: Value,
    variables: &'static [&'static str],
) -> StoreOption {
    StoreOption { name, kinds, value, variables }
}

use Value::{Boolean, Endpoint, Identity, Number, Secret, Text, TokenService};

const ARCHIVE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];
const ALL: &[StoreKind] = &[File, S3, Azure, Gcs, Hdfs];
const HTTP: &[StoreKind] = &[S3, Azure, Gcs];

/// The options of all kinds of remote store. Where Aiven's tiered storage plug-in has the same option, it has the same name
/// here; that plug-in's `storage.` prefix is optional.
#[rustfmt::skip]
pub(super) const OPTIONS: &[StoreOption] = &[
    option("request.timeout.ms", ALL, Number(100, 3_600_000), &[]),
    option("request.retries", ALL, Number(0, 20), &[]),
    option("ssl.ca.location", HTTP, Text, &[]),
    option("instance.credentials.enable", HTTP, Boolean, &[]),
    option("s3.endpoint.url", &[S3], Endpoint, &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]),
    option("s3.region", &[S3], Text, &["AWS_REGION", "AWS_DEFAULT_REGION"]),
    option("s3.path.style.access.enabled", &[S3], Boolean, &[]),
    option("s3.storage.class", &[S3], Text, &[]),
    option("s3.sse.kms.key.id", &[S3], Text, &[]),
    option("aws.access.key.id", &[S3], Identity, &["AWS_ACCESS_KEY_ID"]),
    option("aws.secret.access.key", &[S3], Secret, &["AWS_SECRET_ACCESS_KEY"]),
    option("aws.session.token", &[S3], Secret, &["AWS_SESSION_TOKEN"]),
    option("aws.role.arn", &[S3], Identity, &["AWS_ROLE_ARN"]),
    option("aws.web.identity.token.file", &[S3], Identity, &["AWS_WEB_IDENTITY_TOKEN_FILE"]),
    option("aws.sts.endpoint.url", &[S3], TokenService, &["AWS_ENDPOINT_URL_STS"]),
    option("azure.endpoint.url", &[Azure], Endpoint, &["AZURE_STORAGE_ENDPOINT"]),
    option("azure.account.name", &[Azure], Text, &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"]),
    option("azure.account.key", &[Azure], Secret, &["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_KEY"]),
    option("azure.sas.token", &[Azure], Secret, &["AZURE_STORAGE_SAS_TOKEN"]),
    option("azure.connection.string", &[Azure], Secret, &["AZURE_STORAGE_CONNECTION_STRING"]),
    option("azure.tenant.id", &[Azure], Text, &["AZURE_TENANT_ID"]),
    option("azure.authority.host", &[Azure], TokenService, &["AZURE_AUTHORITY_HOST"]),
    option("azure.client.id", &[Azure], Text, &["AZURE_CLIENT_ID"]),
    option("azure.client.secret", &[Azure], Secret, &["AZURE_CLIENT_SECRET"]),
    option("azure.federated.token.file", &[Azure], Identity, &["AZURE_FEDERATED_TOKEN_FILE"]),
    option("gcs.endpoint.url", &[Gcs], Endpoint, &[]),
    option("gcs.credentials.json", &[Gcs], Secret, &["GOOGLE_SERVICE_ACCOUNT_KEY"]),
    option("gcs.credentials.path", &[Gcs], Identity, &["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"]),
    option("hdfs.user", &[Hdfs], Text, &["HADOOP_USER_NAME"]),
    option("hdfs.config.dir", &[Hdfs], Text, &["HADOOP_CONF_DIR"]),
    option("hdfs.kerberos.principal", &[Hdfs], Text, &[]),
    option("hdfs.kerberos.keytab", &[Hdfs], Text, &[]),
];

impl StoreOption {
    pub(super) fn find(name: &str) -> Option<&'static StoreOption> {
        let name = name.strip_prefix("storage.").unwrap_or(name);
        OPTIONS.iter().find(|option| option.name == name)
    }

    pub(super) fn is_credential(&self) -> bool {
        matches!(self.value, Secret | Identity)
    }

    /// Returns the option's `value`, with `https://` prepended if it is the address of a token service and has no scheme.
    pub(super) fn completed(&self, value: &str) -> String {
        let lacks_scheme = self.value == TokenService && !value.is_empty() && !value.contains("://");
        if lacks_scheme { format!("https://{value}") } else { value.to_string() }
    }

    /// Checks that `value` is valid for this remote store option. The error does not quote the value, because it may be a
    /// secret in the wrong place.
    pub(super) fn check(&self, value: &str) -> Result<(), String> {
        match self.value {
            _ if value.is_empty() => Err("must not be empty".to_string()),
            Boolean if !value.eq_ignore_ascii_case("true") && !value.eq_ignore_ascii_case("false") => {
                Err("must be true or false".to_string())
            }
            Number(min, max) if !value.parse().is_ok_and(|number: u64| (min..=max).contains(&number)) => {
                Err(format!("must be a number from {min} to {max}"))
            }
            Endpoint | TokenService if !url::Url::parse(value).is_ok_and(|url| is_endpoint(&url)) => {
                Err("must be an http:// or https:// URL without a user, password or query".to_string())
            }
            _ if self.name == "s3.storage.class" && ARCHIVE_CLASSES.iter().any(|it| it.eq_ignore_ascii_case(value)) => {
                Err("names a class whose objects cannot be read until they are restored: use GLACIER_IR or STANDARD_IA".to_string())
            }
            // Reject control characters, because option values are put into HTTP headers and host names.
            _ if self.name != "gcs.credentials.json" && value.contains(char::is_control) => {
                Err("must not contain control characters".to_string())
            }
            _ => Ok(()),
        }
    }
}

fn is_endpoint(url: &url::Url) -> bool {
    matches!(url.scheme(), "http" | "https")
        && url.username().is_empty()
        && url.password().is_none()
        && url.query().is_none()
        && url.fragment().is_none()
}

/// Returns advice for the user about the option `name`, which a remote store of `kind` does not support.
pub(super) fn advice(name: &str, kind: StoreKind) -> String {
    let name = name.strip_prefix("storage.").unwrap_or(name);
    if name.ends_with("bucket.name") || ["azure.container.name", "key.prefix", "root", "dir"].contains(&name)
    {
        return "put the location into remote.log.storage.url".to_string();
    }
    if name == "gcs.credentials.default" {
        return "set rsm.config.instance.credentials.enable instead".to_string();
    }
    let names = OPTIONS.iter().filter(|option| option.kinds.contains(&kind)).map(|option| option.name);
    let name = name.to_ascii_lowercase().replace(['_', '-'], ".");
    let distance =
        |known: &&str| if known.contains(&name) { 1 } else { strsim::damerau_levenshtein(known, &name) };
    match names.min_by_key(distance).filter(|known| distance(known) <= 4) {
        Some(known) => format!("did you mean rsm.config.{known}?"),
        None => "remove it; docs/reference/remote-stores.md lists the options".to_string(),
    }
}
