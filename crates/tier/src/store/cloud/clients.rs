//! Builds each service's client from the options, and chooses its credentials.
//!
//! By default, `object_store` ends its search for credentials at the instance metadata service. Here a client is built only
//! with credentials that are complete, or when `instance.credentials.enable` is true.

use object_store::RetryConfig;

use super::Bucket;
use super::http::Http;
use crate::store::backend::Backend;
use crate::store::config::StoreConfig;
use crate::store::kind::StoreKind;

/// Opens an `s3://`, `az://` or `gs://` store. It sends no request.
pub(in crate::store) fn open(config: &StoreConfig) -> Result<Box<dyn Backend>, String> {
    match config.kind() {
        #[cfg(feature = "s3")]
        StoreKind::S3 => s3(config),
        #[cfg(feature = "azure")]
        StoreKind::Azure => azure(config),
        #[cfg(feature = "gcs")]
        StoreKind::Gcs => gcs(config),
        _ => Err("this build has no support for it".to_string()),
    }
}

/// Disables the retries of the `object_store` crate, because weir's remote store retries whole requests itself.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

fn http(config: &StoreConfig, endpoint: Option<&str>) -> Result<Http, String> {
    Http::new(config, !endpoint.is_some_and(|url| url.starts_with("http://")))
}

fn flag(config: &StoreConfig, name: &str) -> Option<bool> {
    config.get(name).map(|value| value.eq_ignore_ascii_case("true"))
}

/// Fails unless the configuration allows taking credentials from the cloud's instance metadata service.
fn require_opt_in(config: &StoreConfig, alternatives: &str) -> Result<(), String> {
    if flag(config, "instance.credentials.enable") == Some(true) {
        return Ok(());
    }
    Err(format!(
        "no credentials: set {alternatives}, or rsm.config.instance.credentials.enable=true to use the instance's identity"
    ))
}

#[cfg(feature = "s3")]
fn s3(config: &StoreConfig) -> Result<Box<dyn Backend>, String> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

    let bucket = &config.authority;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_retry(no_retries())
        .with_unsigned_payload(true)
        .with_disable_bulk_delete(true);
    let names = ["aws.access.key.id", "aws.secret.access.key", "aws.role.arn", "aws.web.identity.token.file"];
    match names.map(|name| config.get(name)) {
        [Some(id), Some(secret), ..] => {
            builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            builder = config.get("aws.session.token").into_iter().fold(builder, AmazonS3Builder::with_token);
        }
        [None, None, Some(role), Some(file)] => {
            builder = builder.with_config(Key::RoleArn, role).with_config(Key::WebIdentityTokenFile, file);
            if let Some(url) = token_service(config, "aws.sts.endpoint.url")? {
                builder = builder.with_config(Key::StsEndpoint, url);
            }
        }
        [None, None, None, None] => {
            require_opt_in(
                config,
                "rsm.config.aws.access.key.id and rsm.config.aws.secret.access.key (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY)",
            )?;
            for (key, value) in container_credentials(|name| std::env::var(name).ok())? {
                builder = builder.with_config(key, value);
            }
        }
        [None, None, ..] => {
            return Err(format!("rsm.config.{} and rsm.config.{} must be set together", names[2], names[3]));
        }
        _ => return Err(format!("rsm.config.{} and rsm.config.{} must be set together", names[0], names[1])),
    }
    if let Some(region) = config.get("s3.region") {
        if !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
            return Err(format!("rsm.config.s3.region={region} is not a region's name, such as eu-west-1"));
        }
        builder = builder.with_region(region);
    }
    builder =
        config.get("s3.sse.kms.key.id").into_iter().fold(builder, AmazonS3Builder::with_sse_kms_encryption);
    let endpoint = config.get("s3.endpoint.url").map(|url| url.trim_end_matches('/'));
    // Amazon's certificates do not cover the host name of a bucket with a dot in its name.
    let is_path_style =
        flag(config, "s3.path.style.access.enabled").unwrap_or(endpoint.is_some() || bucket.contains('.'));
    if let Some(url) = endpoint {
        builder = builder.with_endpoint(if is_path_style {
            url.to_string()
        } else {
            url.replacen("://", &format!("://{bucket}."), 1)
        });
    }
    let builder = builder
        .with_virtual_hosted_style_request(!is_path_style)
        .with_http_connector(http(config, endpoint)?);
    Ok(Bucket::boxed(builder.build().map_err(|error| error.to_string())?, config))
}

/// The settings for the credentials of an ECS task or an EKS pod, from the variables that `env` looks up.
///
/// # Errors
/// The variables name an endpoint that `object_store` would skip. It would then act in the role of the machine.
#[cfg(feature = "s3")]
pub(super) fn container_credentials(
    env: impl Fn(&str) -> Option<String>,
) -> Result<Vec<(object_store::aws::AmazonS3ConfigKey, String)>, String> {
    use object_store::aws::AmazonS3ConfigKey as Key;

    let names = [
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ];
    let values = names.map(|name| env(name).filter(|value| !value.is_empty()));
    if let [None, Some(_), None] = values {
        return Err(format!("{} needs {}; set that too, or configure other credentials", names[1], names[2]));
    }
    let keys = [
        Key::ContainerCredentialsRelativeUri,
        Key::ContainerCredentialsFullUri,
        Key::ContainerAuthorizationTokenFile,
    ];
    Ok(keys.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))).collect())
}

#[cfg(feature = "azure")]
fn azure(config: &StoreConfig) -> Result<Box<dyn Backend>, String> {
    use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

    let field = |name: &str| {
        let fields =
            config.get("azure.connection.string")?.split(';').filter_map(|field| field.split_once('='));
        fields.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim()).next()
    };
    let endpoint = config.get("azure.endpoint.url").or_else(|| field("BlobEndpoint"));
    let key = config.get("azure.account.key").or_else(|| field("AccountKey"));
    // The Azure account name is needed only for the default endpoint, and to sign with an account key.
    let unused = (endpoint.is_some() && key.is_none()).then_some("unnamed");
    let account = (config.get("azure.account.name").or_else(|| field("AccountName")).or(unused))
        .ok_or("no storage account: set rsm.config.azure.account.name (AZURE_STORAGE_ACCOUNT_NAME)")?;
    let protocol = field("DefaultEndpointsProtocol").unwrap_or("https");
    let endpoint = endpoint
        .map(str::to_string)
        .or_else(|| Some(format!("{protocol}://{account}.blob.{}", field("EndpointSuffix")?)));
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(account)
        .with_container_name(&config.authority)
        .with_retry(no_retries());
    for (key, name) in [(Key::AuthorityId, "azure.tenant.id"), (Key::ClientId, "azure.client.id")] {
        builder = config.get(name).into_iter().fold(builder, |it, value| it.with_config(key, value));
    }
    let uses_tokens =
        config.get("azure.client.secret").or(config.get("azure.federated.token.file")).is_some();
    if uses_tokens && let Some(url) = token_service(config, "azure.authority.host")? {
        builder = builder.with_config(Key::AuthorityHost, url.trim_end_matches('/'));
    }
    let credentials = [
        ("access_key", Key::AccessKey, key),
        ("sas_token", Key::SasKey, config.get("azure.sas.token").or_else(|| field("SharedAccessSignature"))),
        ("client_secret", Key::ClientSecret, config.get("azure.client.secret")),
        ("workload_identity", Key::FederatedTokenFile, config.get("azure.federated.token.file")),
    ];
    builder = match credentials.into_iter().find_map(|(kind, key, value)| Some((kind, key, value?))) {
        Some((kind, key, value)) => builder.with_config(Key::CredentialType, kind).with_config(key, value),
        None => {
            require_opt_in(
                config,
                "rsm.config.azure.account.key (AZURE_STORAGE_ACCOUNT_KEY), azure.sas.token or azure.connection.string",
            )?;
            builder.with_config(Key::CredentialType, "managed_identity")
        }
    };
    builder = builder.with_http_connector(http(config, endpoint.as_deref())?);
    builder = endpoint.into_iter().fold(builder, MicrosoftAzureBuilder::with_endpoint);
    Ok(Bucket::boxed(builder.build().map_err(|error| error.to_string())?, config))
}

#[cfg(feature = "gcs")]
fn gcs(config: &StoreConfig) -> Result<Box<dyn Backend>, String> {
    use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Key};

    let endpoint = config.get("gcs.endpoint.url").map(|url| url.trim_end_matches('/'));
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&config.authority)
        .with_retry(no_retries())
        .with_disable_bulk_delete(true);
    builder = endpoint.into_iter().fold(builder, |it, url| it.with_config(Key::BaseUrl, url));
    match (config.get("gcs.credentials.json"), config.get("gcs.credentials.path")) {
        (Some(json), _) => builder = builder.with_service_account_key(json),
        (None, Some(path)) => builder = builder.with_application_credentials(path),
        (None, None) => {
            require_opt_in(config, "rsm.config.gcs.credentials.path (GOOGLE_APPLICATION_CREDENTIALS)")?
        }
    }
    // Discard the parser's message, which may quote the key.
    let refuse =
        |_| "the credentials cannot be read as the JSON key of a service account or a user".to_string();
    Ok(Bucket::boxed(builder.with_http_connector(http(config, endpoint)?).build().map_err(refuse)?, config))
}

/// The URL in the option `name`, to which an identity token or a client secret is sent.
#[cfg(any(feature = "s3", feature = "azure"))]
fn token_service<'a>(config: &'a StoreConfig, name: &str) -> Result<Option<&'a str>, String> {
    let Some(text) = config.get(name) else { return Ok(None) };
    let is_safe = url::Url::parse(text).is_ok_and(|url| match url.host() {
        _ if url.scheme() == "https" => true,
        Some(url::Host::Domain(host)) => host == "localhost",
        Some(url::Host::Ipv4(address)) => address.is_loopback(),
        Some(url::Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    });
    is_safe.then_some(Some(text)).ok_or_else(|| {
        format!(
            "rsm.config.{name}, or its environment variable, must be an https:// URL unless it is on loopback: \
             credentials are sent to it"
        )
    })
}
